package leasehold;

import java.time.Duration;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import leasehold.Tasks.Task;

/**
 * What a {@link Lock} and a {@link Partition} have in common: a key that is held under a fencing
 * token, until it is given up or lost. Any thread may use a hold.
 */
public abstract sealed class Hold permits Lock, Partition {
    /** In place of an error code: the program has given the hold up. */
    static final int RELEASED = -1;

    /** Causes can form a cycle. */
    private static final int CAUSES_MAX = 100;

    /** No hold is valid for longer without a renewal. */
    private static final long TTL_MAX_NANOS = Duration.ofMinutes(10).toNanos();

    // A hold is allocated before its grant, so that neither the grant nor the loss needs heap.
    volatile long handle;
    volatile long token;
    final Checkers checkers = new Checkers();
    /** The future in which the work goes on, on threads that nobody knows; or null. */
    private volatile Future<?> futureWork;

    /** The C library's code for that cause of a risk. */
    private static final int NO_PROGRESS = 614;

    /** Whether the close of the client waits for the interrupted work to free the handle. */
    private static final int UNAWAITED = 0, AWAITED = 1, FREED = 2;

    private final String key;
    private final Runnable cleanUp;
    private final Dispatcher dispatcher;
    private final AtomicInteger awaited = new AtomicInteger(UNAWAITED);
    /** The first thread that has acquired or checked the hold, and whether another one has too. */
    private final AtomicReference<Thread> user = new AtomicReference<>();
    private volatile boolean hasSeveralUsers;
    /** Why the hold has ended, or 0. */
    private final AtomicInteger reason = new AtomicInteger();
    private final Workers workers = new Workers();
    private final Task interruption = new Task(workers::interrupt);
    private volatile boolean isAtRisk;
    /** Whether the latest risk was a lack of progress. */
    private volatile boolean isStuck;

    Hold(Dispatcher dispatcher, String key, Runnable cleanUp) {
        this.dispatcher = dispatcher;
        this.key = key;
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
        noteUser();
        if (!hasEnded()) {
            checkers.addCaller();
        }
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
            throw lost();
        }
    }

    /** {@return how long the hold lasts without another renewal, or zero if it has ended} */
    public Duration remaining() {
        return Duration.ofNanos(remainingNanos());
    }

    /** {@return {@link #remaining} in nanoseconds, without allocating} */
    public long remainingNanos() {
        noteUser();
        // Before the check, so that a failure on another thread either knows of this one or makes the check fail.
        checkers.addCaller();
        long nanos = hasEnded() ? 0 : Native.remainingNanos(handle);
        if (nanos == 0) {
            checkers.removeCaller();
        }
        return nanos;
    }

    /**
     * {@return whether the key is still held, but may soon be lost} That is so while no renewal has
     * been acknowledged for half of the TTL, and once the cluster has decided to end the hold. It is
     * a good time to finish the current step, and to begin no long one.
     */
    public boolean isAtRisk() {
        return isAtRisk && isHeld();
    }

    /**
     * Reports that the work is not stuck. Call this from the work itself if you have set a
     * {@linkplain LockRequest#progressTimeout progress timeout}; otherwise it does nothing. It is as
     * cheap as {@link #isHeld}.
     */
    public void progress() {
        Native.progress(handle);
    }

    /**
     * Gives the hold up after failed work, which may still have requests in flight. The key
     * stays taken for its {@linkplain LockRequest#lockDelay lock-delay}, and reads can list the
     * hold for that long. If another thread has checked the hold and may still run, that time begins
     * only when the thread has stopped, or after the TTL. A thread has stopped once its next check has
     * failed, or once it has ended or is idle in a pool of the JDK. Reading the token counts as a check.
     * Does not block.
     */
    public void abandon() {
        giveUp(false);
    }

    /** Like {@link #abandon}. A partition that restarts comes back to this worker after a pause. */
    void giveUp(boolean restarts) {
        if (!markClosed()) {
            return;
        }
        // A hold that a close has ended is renewed no more, but a release would still free it.
        long promised = isLostToClose() ? TTL_MAX_NANOS : isLost() ? 0 : Native.remainingNanos(handle);
        if (promised == 0 || !checkers.hasAnyInStep()) {
            free(restarts);
            return;
        }
        Native.outlastClose(handle);
        try {
            Threads.daemon("leasehold-ending", () -> freeAfterCheckers(promised, restarts)).start();
        } catch (VirtualMachineError e) {
            freeAfterCheckers(promised, restarts);
        }
    }

    private void freeAfterCheckers(long promisedNanos, boolean restarts) {
        checkers.await(promisedNanos);
        free(restarts);
    }

    private void free(boolean restarts) {
        if (isAwaited()) {
            Native.release(handle, Client.CONFIRMATION_MILLIS); // The JVM may halt after the close.
        } else {
            if (restarts) {
                Native.restart(handle);
            }
            Native.abandon(handle); // Does nothing after a restart.
        }
        cleanUp();
    }

    @Override
    public String toString() {
        return getClass().getSimpleName() + "[key=" + key + ", token=" + token + "]";
    }

    /** Called when the hold is wanted, and when it has ended. Must not allocate, like the next. */
    abstract void onWanted();

    void onRisk(boolean isAtRisk) {}

    void onReleaseRequested() {}

    void onEnd() {}

    void receive(Event event) {
        switch (event.kind) {
            case Event.AT_RISK, Event.SAFE -> {
                isAtRisk = event.kind == Event.AT_RISK;
                isStuck = event.code == NO_PROGRESS;
                onRisk(isAtRisk);
            }
            case Event.WANTED -> onWanted();
            case Event.RELEASE_REQUESTED -> {
                onWanted();
                onReleaseRequested();
            }
            case Event.LOST, Event.SHUTDOWN -> end(event.code);
            default -> {}
        }
    }

    boolean hasEnded() {
        return reason.get() != 0;
    }

    /** Like {@link #isHeld}, for the library's own threads. */
    boolean isValid() {
        return !hasEnded() && Native.remainingNanos(handle) > 0;
    }

    boolean isLost() {
        return !isValid() && endReason() != RELEASED;
    }

    boolean isLostToClose() {
        return reason.get() == ErrorCode.SESSION_CLOSED;
    }

    boolean isAwaited() {
        return awaited.get() == AWAITED;
    }

    /** Call it after the handle was released. */
    void cleanUp() {
        if (awaited.getAndSet(FREED) == AWAITED) {
            dispatcher.stoppingWork.decrementAndGet();
        }
        cleanUp.run();
    }

    /** Makes the calling thread one under which no other thread's close frees the hold. */
    void noteUser() {
        Thread caller = Thread.currentThread();
        if (user.get() != caller && !hasSeveralUsers && !user.compareAndSet(null, caller)) {
            hasSeveralUsers = true;
        }
    }

    /** Returns why a hold that is not held has ended. The clock can tell before the dispatcher. */
    int endReason() {
        if (!hasEnded()) {
            int code = Native.lossCode(handle);
            end(code == 0 ? ErrorCode.EXPIRED : code);
        }
        return reason.get();
    }

    LockLostException lost() {
        int code = endReason();
        Failure failure = code == ErrorCode.EXPIRED && isStuck
                ? new Failure(code, "expired: no progress was reported in time")
                : Failure.ofEnd(code);
        return new LockLostException(failure, key);
    }

    /** Takes an error code or {@link #RELEASED}. Only the first call counts. */
    void end(int code) {
        boolean isClientClosing = code == ErrorCode.BAD_HANDLE;
        boolean isFirst = reason.compareAndSet(0, isClientClosing ? ErrorCode.SESSION_CLOSED : code);
        // Also the second caller, who may be about to close the C client.
        if (isClientClosing && futureWork != null && futureWork.state() == Future.State.SUCCESS) {
            // Its own release may come too late. One that has begun must reach the C library before the close.
            synchronized (checkers) {
                Native.release(handle, 0);
            }
        } else if (isClientClosing && isLostToClose()) {
            prepareClose(dispatcher.closer);
        }
        if (isFirst) {
            if (code != RELEASED && !workers.isEmpty()) {
                dispatcher.interrupts.submit(interruption);
            }
            onEnd();
            onWanted();
        }
    }

    /** Releases the hold if only the closer uses it. Otherwise it passes on when its work has let go. */
    private void prepareClose(Thread closer) {
        Thread only = user.get();
        boolean isUsersWorkOver = only != null && !hasSeveralUsers && (only == closer || !Workers.canWork(only));
        if (isUsersWorkOver && !workers.hasOtherThan(null) && futureWork == null) {
            if (workers.isEmpty()) {
                Native.release(handle, 0);
            } else {
                Native.abandon(handle); // Their work has not ended in order.
            }
            return;
        }
        Native.outlastClose(handle);
        if (workers.hasOtherThan(closer)) {
            dispatcher.stoppingWork.incrementAndGet();
            if (!awaited.compareAndSet(UNAWAITED, AWAITED)) {
                dispatcher.stoppingWork.decrementAndGet();
            }
        }
    }

    /** Ends the interrupts of the calling thread, whose work goes on in a future. */
    void leaveTo(Future<?> future) {
        futureWork = future;
        checkers.removeCaller();
        workers.removeCurrentThread();
    }

    /** Arranges for a loss to interrupt the calling thread. */
    void addWorker() {
        workers.addCurrentThread();
        if (hasEnded() && isLost()) {
            workers.interrupt();
        }
    }

    /** Ends the hold and its interrupts. Returns true once: that caller must free the handle. */
    boolean markClosed() {
        if (!isLost()) {
            end(RELEASED);
        }
        return workers.close(isLost());
    }

    /** Returns whether work that threw this on the current thread was ended by an interrupt or an error of the JVM. */
    static boolean wasCutShort(Throwable thrown) {
        Throwable cause = thrown;
        for (int depth = 0; cause != null && depth < CAUSES_MAX; depth++) {
            if (cause instanceof InterruptedException) {
                return true;
            }
            cause = cause.getCause();
        }
        return thrown instanceof Error || Thread.currentThread().isInterrupted();
    }
}
