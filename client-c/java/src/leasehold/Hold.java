package leasehold;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** What locks and partitions share: a C handle, its validity, and the interrupt after a loss. */
final class Hold {
    static final Failure RELEASED =
            new Failure(Failure.NOT_OWNER, "not_owner: the lock was released");
    private static final Failure CLIENT_CLOSED =
            new Failure(Failure.SESSION_CLOSED, "session_closed: the client was closed");

    /** Why the hold ended. The dispatcher completes both futures, so users never get them. */
    final CompletableFuture<Failure> ended = new CompletableFuture<>();
    /** Completes when the hold is wanted or has ended. */
    final CompletableFuture<Void> wanted = ended.thenRun(() -> {});

    volatile long handle;
    volatile boolean isAtRisk;

    /** The threads to interrupt, and whether each has been interrupted. Guarded by this. */
    private final Map<Thread, Boolean> workers = new HashMap<>();
    private boolean isClosed;

    void receive(Event event) {
        switch (event.kind()) {
            case Event.AT_RISK, Event.SAFE -> isAtRisk = event.kind() == Event.AT_RISK;
            case Event.WANTED, Event.RELEASE_REQUESTED -> wanted.complete(null);
            case Event.LOST, Event.SHUTDOWN -> end(event.failure());
            default -> {}
        }
    }

    long remainingNanos() {
        return ended.isDone() ? 0 : Native.remainingNanos(handle);
    }

    /** Returns why the hold has ended, or null. The clock can tell before the dispatcher does. */
    Failure endReason() {
        if (remainingNanos() > 0) {
            return null;
        }
        if (!ended.isDone()) {
            Failure reason = Native.AWAIT.attempt(handle, 0);
            end(reason == null ? Failure.of(Failure.EXPIRED) : reason);
        }
        return ended.join();
    }

    void check() {
        Failure reason = endReason();
        if (reason != null) {
            throw new LockLostException(reason);
        }
    }

    void awaitWanted(Duration timeout) throws InterruptedException {
        try {
            wanted.get(Arguments.millis("timeout", timeout), TimeUnit.MILLISECONDS);
        } catch (TimeoutException | ExecutionException _) {
            // The caller reads the state.
        }
    }

    void interruptOnLoss() {
        Thread worker = Thread.currentThread();
        synchronized (this) {
            if (workers.putIfAbsent(worker, false) != null) {
                return;
            }
        }
        ended.thenAccept(reason -> {
            if (reason != RELEASED) {
                // An interrupt closes the channel that the thread uses, which can block.
                Threads.callBack(() -> interrupt(worker));
            }
        });
    }

    /** Ends the hold and its interrupts. Returns true once: that caller must free the handle. */
    boolean close() {
        synchronized (this) {
            if (Boolean.TRUE.equals(workers.remove(Thread.currentThread()))) {
                Thread.interrupted();
            }
            if (isClosed) {
                return false;
            }
            isClosed = true;
        }
        if (endReason() == null) {
            ended.complete(RELEASED);
        }
        return true;
    }

    /** Returns whether work that threw this on the current thread was cut short. */
    static boolean isInterruption(Throwable thrown) {
        return thrown instanceof InterruptedException
                || thrown.getCause() instanceof InterruptedException
                || Thread.currentThread().isInterrupted();
    }

    void end(Failure reason) {
        ended.complete(reason.code() == Failure.BAD_HANDLE ? CLIENT_CLOSED : reason);
    }

    private synchronized void interrupt(Thread worker) {
        if (!isClosed && !worker.isInterrupted()) {
            workers.put(worker, true);
            worker.interrupt();
        }
    }
}
