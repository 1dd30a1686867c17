package leasehold;

import java.lang.foreign.Arena;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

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
    final Client client;
    final String key;
    final long waitMillis;

    private final String value;
    /** The numeric fields of {@code leasehold_options} that are set. */
    private final Map<String, Long> options;

    LockRequest(
            Client client, String key, long waitMillis, String value, Map<String, Long> options) {
        this.client = client;
        this.key = key;
        this.waitMillis = waitMillis;
        this.value = value;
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
        return new LockRequest(client, key, Arguments.millis("timeout", timeout), value, options);
    }

    /** {@return a request for a shared lock} Shared holders exclude only exclusive holders. */
    public LockRequest shared() {
        return with("shared", 1);
    }

    /**
     * {@return a request for permits of a semaphore}
     * @param count how many permits to take
     * @param capacity how many permits exist, at most 1,024; all requests must agree on it
     */
    public LockRequest permits(int count, int capacity) {
        return with("permits", Arguments.positive("count", count))
                .with("limit", Arguments.positive("capacity", capacity));
    }

    /**
     * {@return a request with a value that others can read and observe}
     * @param value at most 4,096 bytes in UTF-8, such as the address of an elected leader
     */
    public LockRequest value(String value) {
        return new LockRequest(client, key, waitMillis, Arguments.text("value", value), options);
    }

    /**
     * {@return a request with a lock-delay, for resources that cannot check fencing tokens}
     * @param delay how long nobody gets the lock after it is lost or abandoned, at most a minute
     */
    public LockRequest lockDelay(Duration delay) {
        return with("lock_delay_ms", Arguments.millis("delay", delay));
    }

    /**
     * {@return a request with a minimum hold, for jobs that must run only once}
     * @param duration how long the key stays taken after the grant, even if the lock is closed or
     *     the process dies, from 1 second to 10 minutes; it is also the lock's TTL
     */
    public LockRequest minHold(Duration duration) {
        return with("min_hold_ms", Arguments.millis("duration", duration));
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
        return new Attempt(this, System.nanoTime()).await();
    }

    /**
     * Takes the lock if it is free, or becomes free within the timeout if you have set one.
     *
     * @return the lock, which you must close, or nothing if the key is taken
     * @throws InterruptedException if the thread is interrupted
     */
    public Optional<Lock> tryAcquire() throws InterruptedException {
        var limited = waitMillis == Native.FOREVER ? timeout(Duration.ZERO) : this;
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
            return AsyncCall.supply(new Attempt(this, System.nanoTime())::await, Lock::discard);
        } catch (LeaseholdException | IllegalArgumentException e) {
            return CompletableFuture.failedFuture(e);
        }
    }

    Struct encode(Arena arena, long receiver) {
        Struct struct = Struct.options(arena, receiver).set("patient", 1);
        options.forEach(struct::set);
        var text = arena.allocateFrom(value);
        return struct.set("value", text.address()).set("value_len", text.byteSize() - 1);
    }

    private LockRequest with(String option, long number) {
        var changed = new HashMap<>(options);
        changed.put(option, number);
        return new LockRequest(client, key, waitMillis, value, changed);
    }
}
