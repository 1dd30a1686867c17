package leasehold;

import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/**
 * A request for a lock with options, from {@link Client#request}. A request is immutable: each
 * option returns a new one, and any number of threads can acquire it again and again.
 *
 * <pre>{@code
 * try (var lock = client.request("prices").shared().timeout(Duration.ofSeconds(5)).acquire()) {
 *     store.read(lock.token());
 * }
 * }</pre>
 *
 * <p>Each thread that holds or waits for the same shared lock or semaphore uses one session of your
 * quota.
 */
public final class LockRequest {
    /** For this long after its limit, a request may still take a key that is free. */
    private static final long OVERTIME_MILLIS = 1000;

    /** Null if the request comes from a pending client, which supplies it for each acquisition. */
    final Client client;
    final String key;
    final byte[] encodedKey;

    private final Options options;

    /** Changed only before its request is created. */
    private static final class Options implements Cloneable {
        PendingClient pending;
        long waitMillis = Native.FOREVER;
        boolean isShared;
        int permits;
        int capacity;
        byte[] value = {};
        long lockDelayMillis;
        long minHoldMillis;
        long progressTimeoutMillis;
        boolean hearsReleaseRequests;

        Options copy() {
            try {
                return (Options) clone();
            } catch (CloneNotSupportedException e) {
                throw new AssertionError(e);
            }
        }
    }

    LockRequest(Client client, String key) {
        this(client, key, new Options());
    }

    LockRequest(PendingClient pending, String key) {
        this(null, key, new Options());
        options.pending = pending;
    }

    private LockRequest(Client client, String key, Options options) {
        this.client = client;
        this.key = key;
        this.encodedKey = Text.encode(key);
        this.options = options;
    }

    /**
     * {@return a request that gives up after a time} The cluster gets up to one more second to
     * confirm the outcome. By default, a request waits as long as it takes.
     *
     * @param timeout how long to wait; zero takes the lock only if it is free, which can take 10
     *     seconds to fail during an outage
     */
    public LockRequest timeout(Duration timeout) {
        return with(it -> it.waitMillis = Arguments.millis("timeout", timeout));
    }

    /** {@return a request for a shared lock} Shared holders exclude only exclusive holders. */
    public LockRequest shared() {
        return with(it -> it.isShared = true);
    }

    /**
     * {@return a request for permits of a semaphore}
     * @param count how many permits to take
     * @param capacity how many permits exist, at most 1,024; all requests must agree on it
     */
    public LockRequest permits(int count, int capacity) {
        return with(it -> {
            it.permits = Arguments.positive("count", count);
            it.capacity = Arguments.positive("capacity", capacity);
        });
    }

    /**
     * {@return a request with a value that others can read and observe}
     * @param value at most 4,096 bytes in UTF-8, such as the address of an elected leader
     */
    public LockRequest value(String value) {
        return with(it -> it.value = Arguments.encoded("value", value));
    }

    /**
     * {@return a request with a value of any bytes, which others can read and observe}
     * @param value at most 4,096 bytes, which are copied
     */
    public LockRequest value(byte[] value) {
        return with(it -> it.value = Objects.requireNonNull(value, "value").clone());
    }

    /**
     * {@return a request with a lock-delay, for resources that cannot check fencing tokens}
     * @param delay how long nobody gets the lock after it is lost, abandoned, or closed without a
     *     {@linkplain Lock#release release}; at most a minute
     */
    public LockRequest lockDelay(Duration delay) {
        return with(it -> it.lockDelayMillis = Arguments.millis("delay", delay));
    }

    /**
     * {@return a request with a minimum hold, for jobs that must run only once}
     * @param duration how long the key stays taken after the grant, even if the lock is closed or
     *     the process dies, from 1 second to 24 hours; it is also the lock's TTL
     */
    public LockRequest minHold(Duration duration) {
        return with(it -> it.minHoldMillis = Arguments.millis("duration", duration));
    }

    /**
     * {@return a request for a lock that is renewed only while its work reports {@linkplain
     * Hold#progress progress}} If the work is stuck, the lock passes on within this timeout plus
     * its TTL. The grant counts as the first report.
     *
     * @param timeout at least 100 milliseconds; the default, or zero, needs no reports
     */
    public LockRequest progressTimeout(Duration timeout) {
        return with(it -> it.progressTimeoutMillis = Arguments.millis("timeout", timeout));
    }

    /**
     * {@return a request whose lock {@linkplain Lock#isReleaseRequested hears requests} to release
     * it} A primary needs this for a switch-over. It costs a watch for as long as the lock is held.
     */
    public LockRequest releaseRequests() {
        return with(changed -> changed.hearsReleaseRequests = true);
    }

    /**
     * Waits for the lock. After any exception, the request has been withdrawn.
     *
     * @return the lock, which you must close
     * @throws TimedOutException if the key stays taken until the timeout
     * @throws UnavailableException if the timeout passes during an outage
     * @throws InterruptedException if the thread is interrupted
     */
    public Lock acquire() throws InterruptedException {
        Threads.checkInterrupt();
        long startNanos = System.nanoTime();
        var ready = client != null ? this : on(options.pending.await(options.waitMillis));
        return Attempt.acquire(ready, startNanos);
    }

    /**
     * Takes the lock if it is free, or becomes free within the timeout if you have set one.
     *
     * @return the lock, which you must close, or nothing if the key is taken
     * @throws InterruptedException if the thread is interrupted
     */
    public Optional<Lock> tryAcquire() throws InterruptedException {
        var limited = options.waitMillis == Native.FOREVER ? timeout(Duration.ZERO) : this;
        Lock lock = null;
        try {
            lock = limited.acquire();
            return Optional.of(lock);
        } catch (TimedOutException e) {
            return Optional.empty();
        } catch (VirtualMachineError e) {
            if (lock != null) {
                lock.discard();
            }
            throw e;
        }
    }

    /**
     * {@return a future for {@link #acquire}} Cancelling it or letting it time out withdraws the
     * request, and releases a grant that arrives at the same moment. If {@code cancel} returns
     * false and the future has a lock, you must close that lock.
     *
     * <p>Call {@code cancel} and {@code orTimeout} on this future itself. On a derived stage they
     * also withdraw a waiting request, but cannot release a lock that this future already has.
     */
    public CompletableFuture<Lock> acquireAsync() {
        try {
            return Attempt.acquireAsync(client != null ? this : on(options.pending.connected()));
        } catch (LeaseholdException | IllegalArgumentException e) {
            return CompletableFuture.failedFuture(e);
        }
    }

    /** Sends the request without blocking, and returns its handle. */
    long begin(long startNanos, Id receiver) {
        long wait = options.waitMillis;
        if (wait > 0) {
            wait -= (System.nanoTime() - startNanos) / 1_000_000;
            if (wait < -OVERTIME_MILLIS) {
                throw Failure.of(ErrorCode.TIMED_OUT).toException(key);
            }
            wait = Math.max(1, wait);
        }
        return Native.begin(client.pool, encodedKey, wait, options.isShared, options.permits,
                options.capacity, options.value, options.lockDelayMillis, options.minHoldMillis,
                options.progressTimeoutMillis, options.hearsReleaseRequests, receiver.value);
    }

    private LockRequest on(Client connected) {
        return new LockRequest(connected, key, options);
    }

    private LockRequest with(Consumer<Options> change) {
        Options changed = options.copy();
        change.accept(changed);
        return new LockRequest(client, key, changed);
    }

    boolean hasLockDelay() {
        return options.lockDelayMillis > 0;
    }
}
