/**
 * Distributed locks, semaphores, elections and partition groups. Start at {@link Client}.
 *
 * <h2>Threads and futures</h2>
 *
 * <p>A virtual thread that waits in this package never blocks its carrier. Interrupting a waiting
 * thread ends the wait. The future of a method whose name ends in {@code Async} completes on a
 * platform thread of the client, and cancelling that future or letting it time out acts as an
 * interrupt. So does cancelling or timing out a stage that is derived from it. A future that waits
 * for a lock takes no thread. Your dependent stages may block: each takes a thread meanwhile, but
 * delays neither renewals nor other notifications.
 *
 * <h2>A JVM in trouble</h2>
 *
 * <p>Grants and losses are reported even while the heap is full or no thread can be started. A JVM
 * that stands still stops renewing its locks. Work that is stuck in a running JVM keeps its lock,
 * unless you set a {@linkplain LockRequest#progressTimeout progress timeout}.
 *
 * <h2>Errors</h2>
 *
 * <p>Failures are {@link LeaseholdException}s. A null argument causes a {@link
 * NullPointerException}, and any other invalid argument an {@link IllegalArgumentException}. Keys
 * have 1 to 512 bytes in UTF-8, without NUL. Durations are rounded up to whole milliseconds, and
 * must not be negative. Values are bytes: the methods for text use UTF-8, and {@code valueBytes}
 * returns exactly what was stored.
 */
package leasehold;
