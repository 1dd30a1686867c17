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
 * <p>A call that fails for lack of heap or threads leaves no key taken. Without new threads, a stage
 * that blocks delays the client's other futures, but no interrupt. Waking a virtual thread needs
 * heap, so use a platform thread for work that must stop while the heap is full.
 *
 * <p>If the library cannot go on, all locks of the client are lost with {@link
 * ErrorCode#LIBRARY_FAULT}, and pass on after their TTL. Close the client then.
 *
 * <h2>The native library</h2>
 *
 * <p>The jar calls Leasehold's C library through a JNI shim. Both are unpacked into the temporary
 * directory, loaded, and deleted. To use an installed C library, pass {@code
 * -Dleasehold.library=FILE}. If the temporary directory is unusable, the shim is the installed
 * {@code libleasehold_jni.so}, or is unpacked beside {@code FILE} or in your home directory. If the
 * jar lacks your architecture, both installed libraries are used. Installed copies of {@code
 * libleasehold.so.0} and {@code libleasehold_jni.so} must be at least as new as the jar.
 *
 * <p>Several class loaders, as in Tomcat or Flink, can use the jar at once, and share one copy of
 * the C library. Close your clients when the application stops, so that its class loader can be
 * collected. Relocation with Maven Shade works too.
 *
 * <h2>Errors</h2>
 *
 * <p>Failures are {@link LeaseholdException}s. A null argument causes a {@link
 * NullPointerException}, and any other invalid argument an {@link IllegalArgumentException}. Keys
 * have 1 to 512 bytes in UTF-8, without NUL. Durations are rounded up to whole milliseconds, and
 * must not be negative. Values are bytes: the methods for text use UTF-8, and {@code valueBytes}
 * returns exactly what was stored. No text may contain NUL, and its limits count UTF-8 bytes.
 */
package leasehold;
