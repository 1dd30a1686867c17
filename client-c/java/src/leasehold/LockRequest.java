package leasehold;

import static java.lang.foreign.ValueLayout.JAVA_BYTE;

import java.lang.foreign.Arena;
import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.BiConsumer;
import java.util.function.Consumer;

/**
 * A request for a lock with options, from {@link Client#request}. A request is immutable: each
 * option returns a new one, and any number of threads can acquire it again and again.
 *
 * {@snippet :
 * try (var lock = client.request("prices").shared().timeout(Duration.ofSeconds(5)).acquire()) {
 *     store.read(lock.token());
 * }
 * }
 */
public final class LockRequest {
    private static final int PATIENT = 1, OUTLASTS_PAUSES = 2;

    /** Changed only before the request that owns it is constructed. */
    static final class Options implements Cloneable {
        long waitMillis = Native.FOREVER;
        int patience = PATIENT;
        boolean isShared;
        int permits;
        int capacity;
        Bytes value = Bytes.EMPTY;
        long lockDelayMillis;
        long minHoldMillis;
        Consumer<? super Lock> onRisk;
        BiConsumer<? super Lock, ? super ReleaseRequest> onReleaseRequest;

        Options copy() {
            try {
                return (Options) clone();
            } catch (CloneNotSupportedException e) {
                throw new AssertionError(e);
            }
        }
    }

    final Client client;
    final String key;
    final Options options;

    LockRequest(Client client, String key) {
        this(client, Arguments.text("key", key), new Options());
    }

    private LockRequest(Client client, String key, Options options) {
        this.client = client;
        this.key = key;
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
        return with(copy -> copy.waitMillis = Arguments.millis("timeout", timeout));
    }

    /**
     * {@return a request that does not wait through outages} It throws {@link UnavailableException}
     * if the cluster does not answer for about 10 seconds (counted from the end of the timeout, if
     * there is one), or if its lease runs out during an outage.
     */
    public LockRequest failOnOutage() {
        return with(copy -> copy.patience = OUTLASTS_PAUSES);
    }

    /** {@return a request for a shared lock} Shared holders exclude only exclusive holders. */
    public LockRequest shared() {
        return with(copy -> copy.isShared = true);
    }

    /**
     * {@return a request for permits of a semaphore}
     * @param count how many permits to take
     * @param capacity how many permits exist, at most 1,024; all requests must agree on it
     */
    public LockRequest permits(int count, int capacity) {
        return with(copy -> {
            copy.permits = Arguments.positive("count", count);
            copy.capacity = Arguments.positive("capacity", capacity);
        });
    }

    /**
     * {@return a request with a value that others can read and observe}
     * @param value at most 4,096 bytes, such as the address of an elected leader
     */
    public LockRequest value(Bytes value) {
        return with(copy -> copy.value = Objects.requireNonNull(value, "value"));
    }

    /**
     * {@return a request with a lock-delay, for resources that cannot check fencing tokens}
     * @param delay how long nobody gets the lock after it is lost or abandoned, at most a minute
     */
    public LockRequest lockDelay(Duration delay) {
        return with(copy -> copy.lockDelayMillis = Arguments.millis("delay", delay));
    }

    /**
     * {@return a request with a minimum hold, for jobs that must run only once}
     * @param duration how long the key stays taken after the grant, even if the lock is closed or
     *     the process dies, from 1 second to 10 minutes; it is also the lock's TTL
     */
    public LockRequest minHold(Duration duration) {
        return with(copy -> copy.minHoldMillis = Arguments.millis("duration", duration));
    }

    /**
     * {@return a request that reports each time the lock becomes at risk}
     * @param callback runs on a separate platform thread
     * @see Lock#isAtRisk
     */
    public LockRequest onRisk(Consumer<? super Lock> callback) {
        return with(copy -> copy.onRisk = Objects.requireNonNull(callback, "callback"));
    }

    /**
     * {@return a request that reports when another client asks for the lock}
     * @param callback runs on a separate platform thread
     * @see Client#requestRelease
     */
    public LockRequest onReleaseRequest(BiConsumer<? super Lock, ? super ReleaseRequest> callback) {
        return with(copy -> copy.onReleaseRequest = Objects.requireNonNull(callback, "callback"));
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
        return Attempt.begin(this).await();
    }

    /**
     * Takes the lock if it is free, or becomes free within the timeout if you have set one.
     *
     * @return the lock, which you must close, or nothing if the key is taken
     * @throws InterruptedException if the thread is interrupted
     */
    public Optional<Lock> tryAcquire() throws InterruptedException {
        var limited = options.waitMillis == Native.FOREVER ? timeout(Duration.ZERO) : this;
        try {
            return Optional.of(limited.acquire());
        } catch (TimedOutException _) {
            return Optional.empty();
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
            return AsyncCall.supply(Attempt.begin(this)::await, Lock::discard);
        } catch (LeaseholdException | IllegalArgumentException e) {
            return CompletableFuture.failedFuture(e);
        }
    }

    boolean isExclusive() {
        return !options.isShared && options.permits == 0;
    }

    Struct encode(Arena arena, long receiver) {
        return Struct.options(arena, receiver)
                .set("patient", options.patience)
                .set("shared", options.isShared ? 1 : 0)
                .set("permits", options.permits)
                .set("limit", options.capacity)
                .set("value", arena.allocateFrom(JAVA_BYTE, options.value.array).address())
                .set("value_len", options.value.array.length)
                .set("lock_delay_ms", options.lockDelayMillis)
                .set("min_hold_ms", options.minHoldMillis)
                .set("release_requests", options.onReleaseRequest == null ? 0 : 1);
    }

    private LockRequest with(Consumer<Options> change) {
        Options copy = options.copy();
        change.accept(copy);
        return new LockRequest(client, key, copy);
    }
}
