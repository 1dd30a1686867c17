package leasehold;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/**
 * A connection to a cluster. One client serves all threads of a program.
 *
 * {@snippet :
 * try (var client = Client.connect(); var lock = client.lock("jobs/nightly")) {
 *     lock.check();
 *     store.write(record, lock.token());
 * }
 * }
 *
 * <p>A client installs no shutdown hook, because other threads and hooks may still be working under
 * its locks. It keeps renewing them until the JVM halts. Locks that you have not closed by then
 * pass on after their TTL, or at once under {@code leasehold guard}.
 */
public final class Client implements AutoCloseable {
    private static final long CONFIRMATION_MILLIS = 5000;
    private static final long QUEUE_NANOS = TimeUnit.SECONDS.toNanos(10);

    final long handle;
    final long ttlMillis;
    final long pool;
    final Dispatcher dispatcher;

    // Separate executors, so that blocked reads delay no release.
    private final Executor calls = Threads.queued("leasehold-call", 32);
    private final Executor releases = Threads.direct("leasehold-release", 64);
    private final Object closing = new Object();

    Client(long handle, long ttlMillis) {
        this.handle = handle;
        this.ttlMillis = ttlMillis;
        try {
            pool = Native.POOL_OPEN.create(handle, ttlMillis);
            dispatcher = new Dispatcher(handle);
        } catch (Throwable e) {
            Native.CLOSE.attempt(handle, 0);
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
        return new LockRequest(this, Arguments.text("key", key), Native.FOREVER, "", Map.of());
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
        Arguments.text("key", key);
        return new Watch<>(dispatcher, "", Watch::leadership,
                (_, receiver) -> Native.OBSERVE.create(handle, key, receiver));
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
        Arguments.text("prefix", prefix);
        return new Watch<>(dispatcher, cursor, Change::of, (from, receiver) ->
                Native.WATCH_PREFIX.create(handle, prefix, from, from.length, receiver));
    }

    /**
     * {@return who holds a key and who waits for it, including every confirmed change}
     * @param key the key to read
     * @throws InterruptedException if the thread is interrupted
     */
    public Key get(String key) throws InterruptedException {
        return read(Native.GET, handle, Arguments.text("key", key), 0, Native.FOREVER).getFirst();
    }

    /**
     * {@return a future for {@link #get}}
     * @param key the key to read
     */
    public CompletableFuture<Key> getAsync(String key) {
        return AsyncCall.supply(() -> get(key));
    }

    /**
     * {@return the keys that are held or waited for, in the order of their UTF-8 bytes}
     * @param prefix selects the keys
     * @throws InterruptedException if the thread is interrupted
     */
    public List<Key> list(String prefix) throws InterruptedException {
        return read(Native.LIST, handle, Arguments.text("prefix", prefix), "", 0, 0,
                Native.FOREVER);
    }

    /**
     * {@return a future for {@link #list}}
     * @param prefix selects the keys
     */
    public CompletableFuture<List<Key>> listAsync(String prefix) {
        return AsyncCall.supply(() -> list(prefix));
    }

    /**
     * Releases all locks and partitions at once, so stop their work first. Locks that are still
     * open count as lost. Waiting calls and later calls throw {@link ClosedException}.
     *
     * <p>This waits up to 5 seconds for the cluster's confirmation, even if the thread is
     * interrupted. Without a confirmation, the locks pass on after their TTL.
     */
    @Override
    public void close() {
        dispatcher.stop(Failure.closed("client"));
        Threads.callUninterruptibly(Threads.LIFECYCLE, () -> {
            // A second caller waits too: it may be the shutdown hook that keeps the JVM alive.
            synchronized (closing) {
                return Native.CLOSE.attempt(handle, CONFIRMATION_MILLIS);
            }
        });
    }

    /** Releases a lock, and waits for the confirmation if a thread is available for that. */
    Failure release(long lock) {
        try {
            return Threads.callUninterruptibly(
                    releases, () -> Native.RELEASE.attempt(lock, CONFIRMATION_MILLIS));
        } catch (RejectedExecutionException | OutOfMemoryError _) {
            return Native.RELEASE.attempt(lock, 0);
        }
    }

    /** Makes a blocking C call. In an outage, queued calls fail together instead of in turn. */
    <T> T call(Supplier<T> call) throws InterruptedException {
        Threads.checkInterrupt();
        long queuedAt = System.nanoTime();
        var result = CompletableFuture.supplyAsync(() -> {
            dispatcher.checkRunning();
            if (System.nanoTime() - queuedAt > QUEUE_NANOS) {
                throw new Failure(Failure.BUSY, "busy: earlier calls still wait for the cluster")
                        .toException();
            }
            return call.get();
        }, calls);
        try {
            return Threads.await(result);
        } finally {
            result.cancel(false); // After an interrupt, a call that is still queued is skipped.
        }
    }

    private List<Key> read(Native function, Object... arguments) throws InterruptedException {
        return call(() -> {
            var keys = new ArrayList<Key>();
            new Upcall(Struct.Layout.KEY, key -> keys.add(Key.read(key)))
                    .passTo(function, arguments);
            return List.copyOf(keys);
        });
    }
}
