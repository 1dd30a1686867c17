package leasehold;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;

/**
 * What a {@link Lock} and a {@link Partition} have in common: a key that is held under a fencing
 * token, until it is given up or lost. Any thread may use a hold.
 */
public abstract sealed class Hold permits Lock, Partition {
    static final Failure RELEASED =
            new Failure(Failure.NOT_OWNER, "not_owner: the lock was released");
    private static final Failure CLIENT_CLOSED =
            new Failure(Failure.SESSION_CLOSED, "session_closed: the client was closed");

    /** Why the hold ended. The dispatcher completes both futures, so users never get them. */
    final CompletableFuture<Failure> ended = new CompletableFuture<>();
    /** Completes when the hold is wanted or has ended. */
    final CompletableFuture<Void> wanted = ended.thenRun(() -> {});
    final long handle;
    /** Runs once, after the handle was released. */
    final Runnable cleanUp;

    private final String key;
    private final long token;
    /** The threads to interrupt, and whether each has been interrupted. Also guards isClosed. */
    private final Map<Thread, Boolean> workers = new ConcurrentHashMap<>();
    private boolean isClosed;

    Hold(long handle, String key, long token, Runnable cleanUp) {
        this.handle = handle;
        this.key = key;
        this.token = token;
        this.cleanUp = cleanUp;
    }

    /** {@return the key} */
    public String key() {
        return key;
    }

    /**
     * {@return the fencing token, which rises with each grant of the key} The protected resource
     * must refuse a fencing token that is lower than the highest that it has seen.
     */
    public long token() {
        return token;
    }

    /** {@return whether the key is still held} This reads the clock, and allocates nothing. */
    public boolean isHeld() {
        return remainingNanos() > 0;
    }

    /**
     * Checks that the key is still held, as cheaply as {@link #isHeld}.
     *
     * @throws LockLostException if the hold was lost or given up
     */
    public void check() {
        if (!isHeld()) {
            throw new LockLostException(endReason());
        }
    }

    /** {@return how long the hold lasts without another renewal, or zero if it has ended} */
    public Duration remaining() {
        return Duration.ofNanos(remainingNanos());
    }

    /** {@return {@link #remaining} in nanoseconds, without allocating} */
    public long remainingNanos() {
        return ended.isDone() ? 0 : Native.remainingNanos(handle);
    }

    /**
     * Gives the hold up after interrupted work, which may still have requests in flight. The key
     * stays taken for its {@linkplain LockRequest#lockDelay lock-delay}. Does not block.
     */
    public void abandon() {
        if (markClosed()) {
            Native.ABANDON.attempt(handle);
            cleanUp.run();
        }
    }

    @Override
    public String toString() {
        return getClass().getSimpleName() + "[key=" + key + ", token=" + token + "]";
    }

    void receive(Event event) {
        switch (event.kind()) {
            case Event.WANTED, Event.RELEASE_REQUESTED -> wanted.complete(null);
            case Event.LOST, Event.SHUTDOWN -> end(event.failure());
            default -> {}
        }
    }

    boolean isLost() {
        return !isHeld() && endReason() != RELEASED;
    }

    /** Returns why the hold has ended. The clock can tell before the dispatcher does. */
    private Failure endReason() {
        if (!ended.isDone()) {
            Failure reason = Native.AWAIT.attempt(handle, 0);
            end(reason == null ? Failure.of(Failure.EXPIRED) : reason);
        }
        return ended.join();
    }

    /** Arranges for a loss to interrupt the calling thread. */
    void addWorker() {
        if (workers.putIfAbsent(Thread.currentThread(), false) == null) {
            ended.thenAccept(reason -> {
                if (reason != RELEASED) {
                    // An interrupt closes the channel that the thread uses, which can block.
                    Threads.callBack(this::interruptWorkers);
                }
            });
        }
    }

    /** Ends the hold and its interrupts. Returns true once: that caller must free the handle. */
    boolean markClosed() {
        if (!isLost()) {
            ended.complete(RELEASED);
        }
        synchronized (workers) {
            if (Boolean.TRUE.equals(workers.remove(Thread.currentThread()))) {
                Thread.interrupted();
            }
            if (isLost()) {
                interruptWorkers(); // This call may have overtaken the report of the loss.
            }
            boolean wasOpen = !isClosed;
            isClosed = true;
            return wasOpen;
        }
    }

    /** Returns whether work that threw this on the current thread had no orderly end. */
    static boolean wasCutShort(Throwable thrown) {
        return thrown instanceof Error || Thread.currentThread().isInterrupted()
                || Stream.iterate(thrown, cause -> cause != null, Throwable::getCause)
                        .limit(100) // Causes can form a cycle.
                        .anyMatch(InterruptedException.class::isInstance);
    }

    void end(Failure reason) {
        ended.complete(reason.code() == Failure.BAD_HANDLE ? CLIENT_CLOSED : reason);
    }

    private void interruptWorkers() {
        synchronized (workers) {
            for (Thread worker : workers.keySet()) {
                if (!isClosed && !worker.isInterrupted() && workers.replace(worker, false, true)) {
                    worker.interrupt();
                }
            }
        }
    }
}
