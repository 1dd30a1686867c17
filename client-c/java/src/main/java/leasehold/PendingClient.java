package leasehold;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.LockSupport;
import java.util.concurrent.locks.ReentrantLock;

/**
 * A client that may still be connecting, from {@link ClientBuilder#connectOrKeepTrying}.
 *
 * <p>Until a node answers, requests wait and time out as in any outage. If the nodes refuse the
 * client, requests fail with that refusal, and the client keeps trying.
 */
public final class PendingClient implements AutoCloseable {
    /** As long as a connected client tries a request that does not wait for its key. */
    private static final Duration ATTEMPT = Duration.ofSeconds(10);
    /** A refusal comes at once, so the attempts would otherwise flood the nodes. */
    private static final Duration PAUSE = Duration.ofSeconds(1);
    private static final int TOO_MANY_CONNECTIONS = 109;

    /** Not a monitor, in which a waiting virtual thread would pin its carrier. */
    private final ReentrantLock state = new ReentrantLock();
    private final Condition changed = state.newCondition();
    private volatile Client client;
    /** Why the latest attempt has failed. */
    private volatile RuntimeException failure;
    private volatile boolean isClosed;

    /** Takes over the builder. */
    PendingClient(ClientBuilder settings) throws InterruptedException {
        try {
            client = settings.connect();
        } catch (LeaseholdException e) {
            if (!isPassing(e)) {
                throw e;
            }
            failure = e;
            settings.connectTimeout(ATTEMPT);
            Threads.daemon("leasehold-reconnect", () -> keepTrying(settings)).start();
        }
    }

    /**
     * {@return an unsent request, like {@link Client#request}} Its {@link LockRequest#acquireAsync}
     * fails at once while the client is not connected.
     *
     * @param key the key to lock
     */
    public LockRequest request(String key) {
        return new LockRequest(this, Arguments.text("key", key));
    }

    /** {@return why the client has not connected yet, or nothing once it has} */
    public Optional<RuntimeException> failure() {
        return client == null ? Optional.of(failure) : Optional.empty();
    }

    /** Stops trying, and then does the same as {@link Client#close}. */
    @Override
    public void close() {
        update(() -> isClosed = true);
        if (client != null) {
            client.close();
        }
    }

    /** Waits for the connection on behalf of a request with this timeout. */
    Client await(long waitMillis) throws InterruptedException {
        if (client == null) {
            long nanos = waitMillis == Native.FOREVER ? Long.MAX_VALUE
                    : waitMillis == 0 ? ATTEMPT.toNanos() : TimeUnit.MILLISECONDS.toNanos(waitMillis);
            state.lock();
            try {
                while (nanos > 0 && isTrying() && isPassing(failure)) {
                    nanos = changed.awaitNanos(nanos);
                }
            } finally {
                state.unlock();
            }
        }
        return connected();
    }

    /** Returns the client, or throws why there is none. */
    Client connected() {
        if (client == null) {
            throw isClosed ? Failure.closed("client").toException(null) : failure;
        }
        return client;
    }

    /** Whether the nodes are away, or have no room for another connection yet. */
    private static boolean isPassing(RuntimeException failure) {
        return failure instanceof UnavailableException || failure instanceof LeaseholdException e
                && (e.code() == ErrorCode.QUOTA_REACHED || e.code() == TOO_MANY_CONNECTIONS);
    }

    private boolean isTrying() {
        return client == null && !isClosed;
    }

    private void keepTrying(ClientBuilder settings) {
        while (isTrying()) {
            try {
                Client opened = settings.connect();
                update(() -> client = opened);
                break;
            } catch (RuntimeException e) {
                update(() -> failure = e);
            } catch (InterruptedException | VirtualMachineError e) {
                // Only closing the client ends its threads.
            }
            LockSupport.parkNanos(PAUSE.toNanos());
        }
        if (isClosed) {
            close(); // The last attempt may have succeeded after the first close.
        }
    }

    private void update(Runnable change) {
        state.lock();
        try {
            change.run();
            changed.signalAll();
        } finally {
            state.unlock();
        }
    }
}
