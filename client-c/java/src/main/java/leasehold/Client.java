package leasehold;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.function.Supplier;

/**
 * A connection to a cluster. One client serves all threads of a program.
 *
 * <pre>{@code
 * try (var client = Client.connect(); var lock = client.lock("jobs/nightly")) {
 *     lock.check();
 *     store.write(record, lock.token());
 * }
 * }</pre>
 *
 * <p>A client installs no shutdown hook, because other threads and hooks may still be working under
 * its locks. It keeps renewing them until the JVM halts. Locks that you have not closed by then
 * pass on after their TTL, or at once under {@code leasehold guard}. The client works inside your
 * own hooks. A child process that takes locks needs its own {@code leasehold guard}, because {@link
 * ProcessBuilder} closes inherited descriptors.
 */
public final class Client implements AutoCloseable {
    static final long CONFIRMATION_MILLIS = 5000;

    final long handle;
    final long ttlMillis;
    final long pool;
    final Dispatcher dispatcher;

    private final Object closing = new Object();

    private Client(long handle, long ttlMillis) {
        this.handle = handle;
        this.ttlMillis = ttlMillis;
        pool = Native.openPool(handle, ttlMillis);
        dispatcher = new Dispatcher(handle, ttlMillis);
    }

    /** Takes over a client of the C library. Must run on a thread of its own. */
    static Client of(long handle, long ttlMillis) throws InterruptedException {
        try {
            // The dispatcher's threads inherit this one's CPUs and scheduling policy.
            Native.placeThread(handle);
            var client = new Client(handle, ttlMillis);
            client.dispatcher.start();
            Rehearsal.runOnce(client);
            return client;
        } catch (Throwable e) {
            Native.close(handle, 0); // This also ends the dispatcher.
            throw e;
        }
    }

    /**
     * {@return a client that is configured by the command line's environment variables}
     * @throws InterruptedException if the thread is interrupted
     * @see ClientBuilder
     */
    public static Client connect() throws InterruptedException {
        return builder().connect();
    }

    /**
     * {@return a client of the cluster at an address}
     * @param address see {@link ClientBuilder#address}
     * @throws InterruptedException if the thread is interrupted
     */
    public static Client connect(String address) throws InterruptedException {
        return builder().address(address).connect();
    }

    /** {@return a builder for a client with further settings, such as its TTL and credentials} */
    public static ClientBuilder builder() {
        return new ClientBuilder();
    }

    /**
     * Waits for an exclusive lock as long as it takes, even through outages.
     *
     * @param key the key to lock
     * @return the lock, which you must close
     * @throws InterruptedException if the thread is interrupted, which withdraws the request
     */
    public Lock lock(String key) throws InterruptedException {
        return request(key).acquire();
    }

    /**
     * Waits a limited time for an exclusive lock.
     *
     * @param key the key to lock
     * @param timeout see {@link LockRequest#timeout}
     * @return the lock, which you must close
     * @throws TimedOutException if the key stays taken until the timeout
     * @throws InterruptedException if the thread is interrupted, which withdraws the request
     */
    public Lock lock(String key, Duration timeout) throws InterruptedException {
        return request(key).timeout(timeout).acquire();
    }

    /**
     * {@return a future for {@link #lock(String)}}
     * @param key the key to lock
     * @see LockRequest#acquireAsync
     */
    public CompletableFuture<Lock> lockAsync(String key) {
        return request(key).acquireAsync();
    }

    /**
     * Waits until this candidate wins an election, which is a lock with a value.
     *
     * @param key the election's key
     * @param value what {@linkplain #observe observers} see, such as this candidate's address
     * @return the leadership; close it to resign
     * @throws InterruptedException if the thread is interrupted, which withdraws the candidate
     */
    public Lock lead(String key, String value) throws InterruptedException {
        return request(key).value(value).acquire();
    }

    /**
     * {@return an unsent request, for shared locks, semaphores and other options}
     * @param key the key to lock
     */
    public LockRequest request(String key) {
        return new LockRequest(this, Arguments.text("key", key));
    }

    /**
     * {@return a worker of a partition group, which joins when you run it}
     * @param name the group's name
     * @param partitions how many partitions exist, 1 to 1,024; all workers must agree on it
     */
    public Group group(String name, int partitions) {
        return new Group(this, name, partitions);
    }

    /**
     * {@return a watch that reports who leads an election now, and then each change} If changes
     * come quickly, some are skipped, but never the last.
     *
     * @param key the election's key
     */
    public Watch<Leadership> observe(String key) {
        byte[] encoded = Arguments.encoded("key", key);
        return new Watch<>(dispatcher, key, "", Watch::leadership,
                (from, receiver) -> Native.observe(handle, encoded, receiver));
    }

    /**
     * {@return a watch that reports the current holders, and then every grant and end of a hold}
     * @param prefix selects the keys
     */
    public Watch<Change> watch(String prefix) {
        return watch(prefix, "");
    }

    /**
     * {@return a watch that continues after an earlier change} If the cluster has forgotten that
     * change, the watch starts with {@link Change.Kind#RESET} and the current holders.
     *
     * @param prefix selects the keys
     * @param cursor the {@link Change#cursor} of that change, from any process
     */
    public Watch<Change> watch(String prefix, String cursor) {
        byte[] encoded = Arguments.encoded("prefix", prefix);
        return new Watch<>(dispatcher, prefix, cursor, Change::of,
                (from, receiver) -> Native.watch(handle, encoded, from, receiver));
    }

    /**
     * {@return who holds a key and who waits for it, including every confirmed change}
     * @param key the key to read
     * @throws InterruptedException if the thread is interrupted
     */
    public Key get(String key) throws InterruptedException {
        Threads.checkInterrupt();
        return beginGet(key).await();
    }

    /**
     * {@return a future for {@link #get}}
     * @param key the key to read
     */
    public CompletableFuture<Key> getAsync(String key) {
        return futureOf(() -> beginGet(key));
    }

    /**
     * {@return the keys that are held or waited for, in the order of their UTF-8 bytes}
     * @param prefix selects the keys
     * @throws InterruptedException if the thread is interrupted
     */
    public List<Key> list(String prefix) throws InterruptedException {
        Threads.checkInterrupt();
        return beginList(prefix).await();
    }

    /**
     * {@return a future for {@link #list}}
     * @param prefix selects the keys
     */
    public CompletableFuture<List<Key>> listAsync(String prefix) {
        return futureOf(() -> beginList(prefix));
    }

    /**
     * Ends all locks and partitions. Those that are still open count as lost. Waiting calls and
     * later calls throw {@link ClosedException}.
     *
     * <p>No lock is freed under running work. If another living thread has acquired or checked it, or
     * {@link Lock#run} or a group works under it, it passes on only when it is closed or its TTL has
     * passed, and its lock-delay follows.
     *
     * <p>This waits up to 5 seconds for the cluster's confirmation and for the work that it
     * interrupts, even if the thread is interrupted. Without a confirmation, the locks pass on after
     * their TTL.
     */
    @Override
    public void close() {
        dispatcher.close();
        if (!Thread.currentThread().isVirtual()) {
            closeHere();
            return;
        }
        try {
            Threads.callUninterruptibly(task -> Threads.daemon("leasehold-close", task).start(),
                    new FutureTask<>(this::closeHere, null));
        } catch (VirtualMachineError e) {
            closeHere(); // This pins the carrier, but needs no thread.
        }
    }

    private Call<Key> beginGet(String key) {
        byte[] encoded = Arguments.encoded("key", key);
        return new Call<>(dispatcher, encoded, answer -> Listing.of(answer).get(0))
                .begin(receiver -> Native.beginGet(handle, encoded, receiver));
    }

    private Call<List<Key>> beginList(String prefix) {
        byte[] encoded = Arguments.encoded("prefix", prefix);
        return new Call<>(dispatcher, encoded, Listing::of)
                .begin(receiver -> Native.beginList(handle, encoded, receiver));
    }

    static <T> CompletableFuture<T> futureOf(Supplier<Call<T>> begin) {
        try {
            return begin.get().future();
        } catch (RuntimeException e) {
            return CompletableFuture.failedFuture(e);
        }
    }

    private void closeHere() {
        long endNanos = System.nanoTime() + CONFIRMATION_MILLIS * 1_000_000;
        // A second caller waits too: it may be the shutdown hook that keeps the JVM alive.
        synchronized (closing) {
            Native.close(handle, CONFIRMATION_MILLIS);
        }
        boolean wasInterrupted = Thread.interrupted(); // It would end each pause at once.
        while (dispatcher.stoppingWork.get() > 0 && System.nanoTime() - endNanos < 0) {
            Threads.pause();
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
