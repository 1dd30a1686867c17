/**
 * Distributed locks, semaphores, elections and partition groups. Start at {@link Client}.
 *
 * <h2>Threads and futures</h2>
 *
 * <p>A virtual thread that waits in this package never blocks its carrier. Interrupting a waiting
 * thread ends the wait. A method whose name ends in {@code Async} completes its future on a new
 * virtual thread, and cancelling that future or letting it time out acts as an interrupt. So does
 * cancelling or timing out a stage that is derived from it. Your callbacks and dependent stages may
 * block: they delay neither renewals nor other notifications.
 *
 * <h2>Errors</h2>
 *
 * <p>Failures are {@link LeaseholdException}s. A null argument causes a {@link
 * NullPointerException}, and any other invalid argument an {@link IllegalArgumentException}. Keys
 * have 1 to 512 bytes in UTF-8, without NUL. Durations are rounded up to whole milliseconds, and
 * must not be negative. Values are text: if another client has stored bytes that are not UTF-8,
 * you read replacement characters.
 */
package leasehold;
