package leasehold;

import java.nio.CharBuffer;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.Supplier;

/**
 * A granted lock, permits of a semaphore, or the leadership of an election.
 *
 * <p>The client renews the lock until you close it, even if you drop every reference to it. A long
 * pause or outage can still take the lock away, so {@linkplain #check check} it before each step,
 * and send its {@linkplain #token fencing token} with every write.
 *
 * <p>Any thread may use and close a lock. Locks are not reentrant: a thread that asks for a key
 * that it already holds waits for itself.
 */
public final class Lock extends Hold implements AutoCloseable {
    volatile long floor;

    private final Client client;
    private final boolean hasLockDelay;
    private final Signal ended;
    private final Signal wanted;
    private final Signal atRisk;
    private final Signal releaseRequested;
    private volatile boolean isWanted;
    private volatile boolean isReleaseRequested;

    Lock(Client client, String key, boolean hasLockDelay, Runnable cleanUp) {
        super(client.dispatcher, key, cleanUp);
        this.client = client;
        this.hasLockDelay = hasLockDelay;
        ended = new Signal(client.dispatcher.callbacks);
        wanted = new Signal(client.dispatcher.callbacks);
        atRisk = new Signal(client.dispatcher.callbacks);
        releaseRequested = new Signal(client.dispatcher.callbacks);
    }

    /** {@return the token floor} For a shared lock, a resource remembers this number instead. */
    public long floor() {
        return floor;
    }

    /**
     * Runs work on this thread, interrupts it if the lock is lost, and releases the lock afterwards.
     * If the work throws, the lock is {@linkplain #abandon abandoned}.
     *
     * @param <X> the work's checked exception
     * @param work what to do under the lock
     * @throws LockLostException if the lock was lost; an exception of the work is then suppressed
     * @throws InterruptedException if the work was interrupted while the lock was held
     * @throws X if the work failed while the lock was held
     */
    public <X extends Exception> void run(Work<? super Lock, X> work)
            throws X, InterruptedException {
        perform(work, null);
    }

    /**
     * Like {@link #run}, for work that has a result. If the lock was lost, the result is dropped.
     *
     * <p>If the work returns an unfinished future, this returns at once, and the lock is closed when
     * that future completes. A loss cancels it. In place of a plain {@link CompletableFuture} you get
     * another one, which fails with {@link LockLostException} then. Cancelling that one frees no lock.
     * If the work's own future is cancelled or times out, its task may still run, so the key stays taken for the TTL.
     *
     * <p>Apply {@code orTimeout}, {@code completeOnTimeout} and {@code exceptionally} only to the result
     * of this method. Inside the work, they complete its future while its task goes on, and a future
     * that gets a value releases the lock.
     *
     * @param <R> the type of the result
     * @param <X> the work's checked exception
     * @param work what to compute under the lock
     * @return the work's result
     * @throws LockLostException if the lock was lost; an exception of the work is then suppressed
     * @throws InterruptedException if the work was interrupted while the lock was held
     * @throws X if the work failed while the lock was held
     */
    public <R, X extends Exception> R call(Computation<R, X> work) throws X, InterruptedException {
        return perform(null, work);
    }

    /**
     * Interrupts the calling thread if the lock is lost, but never after the lock is closed. If the
     * loss has interrupted this thread, closing the lock on it clears its interrupt status.
     *
     * <p>Unlike {@link #run}, try-with-resources then throws what the work has thrown, such as an
     * {@link InterruptedException}. The {@link LockLostException} is only suppressed by it.
     *
     * @return this lock
     */
    public Lock interruptOnLoss() {
        addWorker();
        return this;
    }

    /**
     * {@return a new future that completes with the reason when the lock is lost} It completes on a
     * platform thread, and is cancelled if you close the lock first.
     */
    public CompletableFuture<LockLostException> whenLost() {
        var lost = new LockLostException(new Failure(0, "the lock was lost"), key());
        return notification(ended, () -> {
            lost.explainLoss(endReason());
            return lost;
        });
    }

    /**
     * {@return a new future that completes with this lock when it {@linkplain #isAtRisk is at risk}
     * or lost} It completes on a platform thread, and is cancelled if you close the lock first. A
     * lock can become safe again; a future from then on waits for the next risk.
     */
    public CompletableFuture<Lock> whenAtRisk() {
        return notification(atRisk, () -> this);
    }

    /**
     * {@return whether you should close a lock that you keep between uses} That is so once another
     * request waits for the key or a client asks for a release, and also if the lock has ended or
     * its key cannot be watched. The first call starts listening, and soon finds earlier waiters.
     * Requests that do not wait go unnoticed.
     */
    public boolean isWanted() {
        return isWanted || Native.wanted(handle);
    }

    /**
     * {@return a new future that completes with this lock when {@link #isWanted} becomes true} It
     * completes on a platform thread, and is cancelled if you close the lock first. The lock keeps
     * each future until then, so reuse one future if you wait in a loop.
     */
    public CompletableFuture<Lock> whenWanted() {
        Native.wanted(handle); // Starts listening.
        return notification(wanted, () -> this);
    }

    /**
     * {@return whether a client has asked you to release this lock, as in a switch-over} Waiters
     * alone do not count. Only a lock from {@link LockRequest#releaseRequests} hears such requests.
     */
    public boolean isReleaseRequested() {
        return isReleaseRequested;
    }

    /**
     * {@return a new future that completes with this lock when {@link #isReleaseRequested} becomes
     * true, or the lock is lost} It completes on a platform thread, and is cancelled if you close the
     * lock first.
     */
    public CompletableFuture<Lock> whenReleaseRequested() {
        return notification(releaseRequested, () -> this);
    }

    /**
     * {@return which of a semaphore's permits these are, from 0 on} A resource fences each slot.
     * @throws InterruptedException if the thread is interrupted
     */
    public List<Integer> slots() throws InterruptedException {
        check();
        Threads.checkInterrupt();
        byte[] key = Text.encode(key());
        char[] slots = new Call<>(client.dispatcher, key, Native::readSlots)
                .begin(receiver -> Native.beginSlots(handle, key, receiver)).await();
        return CharBuffer.wrap(slots).chars().boxed().toList();
    }

    /**
     * Replaces the value that others read and observe, and waits for the cluster's confirmation. The
     * fencing token stays the same. A lock with a minimum hold cannot change its value.
     *
     * @param value at most 4,096 bytes in UTF-8
     * @throws LockLostException if the lock was lost or closed
     * @throws InterruptedException if the thread is interrupted; the value may still change
     */
    public void setValue(String value) throws InterruptedException {
        setValue(Arguments.encoded("value", value));
    }

    /**
     * Like {@link #setValue(String)}, for any bytes.
     *
     * @param value at most 4,096 bytes
     * @throws LockLostException if the lock was lost or closed
     * @throws InterruptedException if the thread is interrupted; the value may still change
     */
    public void setValue(byte[] value) throws InterruptedException {
        byte[] copy = Objects.requireNonNull(value, "value").clone();
        check();
        Threads.checkInterrupt();
        try {
            beginSetValue(copy).await();
        } catch (LeaseholdException e) {
            throw explained(e);
        }
    }

    /**
     * {@return a future for {@link #setValue(String)}} At most 16 changes of a lock may be open.
     * @param value at most 4,096 bytes in UTF-8
     */
    public CompletableFuture<Void> setValueAsync(String value) {
        return setValueAsync(Arguments.encoded("value", value));
    }

    /**
     * {@return a future for {@link #setValue(byte[])}} At most 16 changes of a lock may be open.
     * @param value at most 4,096 bytes
     */
    public CompletableFuture<Void> setValueAsync(byte[] value) {
        byte[] copy = Objects.requireNonNull(value, "value").clone();
        CompletableFuture<Void> change = Client.futureOf(() -> {
            check();
            return beginSetValue(copy);
        });
        return change.exceptionally(failure -> {
            throw new CompletionException(failure instanceof LeaseholdException e ? explained(e) : failure);
        });
    }

    /**
     * Like {@link #release}, but with the {@linkplain LockRequest#lockDelay lock-delay} if there is one,
     * because the work may have failed. It then does not wait. If an exception passes through try-with-resources or
     * {@code finally}, the lock is also not freed {@linkplain #abandon under another thread}.
     *
     * <p>To avoid the lock-delay after a success, end the block with {@link #release}. While other threads
     * work under the lock, do not catch a timeout inside the block: the lock would be freed under them.
     *
     * @throws LockLostException if the lock had been lost, so that somebody else may have held it
     */
    @Override
    public void close() {
        judgeClose();
        release();
    }

    /** {@return a future for {@link #close}} See {@link #releaseAsync}. */
    public CompletableFuture<Void> closeAsync() {
        judgeClose();
        return releaseAsync();
    }

    /** The first look at the caller takes tens of milliseconds, so it is taken only if a thread is at stake. */
    private void judgeClose() {
        if (!isValid()) {
            return;
        }
        if (hasLockDelay || checkers.hasAnyInStep() && Unwinding.isUnderWay()) {
            abandon();
        } else {
            Native.noteFailure(handle, false);
        }
    }

    /**
     * Releases the lock after its work has succeeded, even if the thread is interrupted. Further calls, and a later
     * {@link #close}, do nothing.
     *
     * <p>This waits up to 5 seconds for the cluster's confirmation, and then leaves the release to
     * the background.
     *
     * @throws LockLostException if the lock had been lost, so that somebody else may have held it
     */
    public void release() {
        if (markClosed()) {
            // A virtual thread must not wait in C.
            Call<Void> call = Thread.currentThread().isVirtual() ? beginRelease() : null;
            finish(call == null ? release(Client.CONFIRMATION_MILLIS) : call.awaitCode(Client.CONFIRMATION_MILLIS));
        }
    }

    /**
     * {@return a future for {@link #release}} The lock ends now, even if you cancel the future. The
     * future waits for the confirmation until the cluster has been silent for 10 seconds.
     */
    public CompletableFuture<Void> releaseAsync() {
        if (!markClosed()) {
            return CompletableFuture.completedFuture(null);
        }
        Call<Void> call = beginRelease();
        if (call != null) {
            return call.complete(new AsyncCall<>(), () -> finish(call.code()));
        }
        if (isLostToClose()) {
            // A closed client has no events, so a thread must wait.
            return CompletableFuture.supplyAsync(() -> finish(release(Client.CONFIRMATION_MILLIS)),
                    task -> client.dispatcher.callbacks.submit(new Tasks.Task(task)));
        }
        try {
            return CompletableFuture.completedFuture(finish(release(0)));
        } catch (LockLostException lost) {
            return CompletableFuture.failedFuture(lost);
        }
    }

    /** Leaves the queue, or releases a lock that never reached the user. Does not block. */
    void discard() {
        Native.release(handle, 0);
        cleanUp();
    }

    @Override
    void onWanted() {
        isWanted = true;
        wanted.fire();
    }

    @Override
    void onRisk(boolean isAtRisk) {
        if (!isAtRisk) {
            atRisk.reset();
        }
        // Another thread may have ended the lock just before the reset.
        if (isAtRisk || hasEnded()) {
            atRisk.fire();
        }
    }

    @Override
    void onReleaseRequested() {
        isReleaseRequested = true;
        releaseRequested.fire();
    }

    @Override
    void onEnd() {
        releaseRequested.fire();
        ended.fire();
        atRisk.fire();
    }

    /** Takes one kind of work. Wrapping it in the other could run out of heap, and leak the lock. */
    private <R, X extends Exception> R perform(Work<? super Lock, X> work,
            Computation<R, X> computation) throws X, InterruptedException {
        R result;
        try {
            result = work(work, computation);
            if (FutureWork.isUnfinished(result)) {
                check();
                return FutureWork.follow(this, result);
            }
            if (isValid()) {
                FutureWork.judgeFinished(this, result);
            }
        } catch (Throwable e) {
            try (Lock lock = this) {
                lock.explain(e);
                throw e;
            }
        }
        release();
        return result;
    }

    private <R, X extends Exception> R work(Work<? super Lock, X> work, Computation<R, X> computation)
            throws X, InterruptedException {
        // The work begins only now, so whoever has handed the lock over is in no step.
        checkers.clear();
        interruptOnLoss().check();
        if (computation != null) {
            return computation.compute(this);
        }
        work.run(this);
        return null;
    }

    /** Abandons the lock after a failure, unless a release would do the same and also wait for the confirmation. */
    void abandonIfNeeded(Throwable failure) {
        if (isLost() || hasLockDelay || wasCutShort(failure) || checkers.hasAnyInStep()) {
            abandon();
        } else {
            Native.noteFailure(handle, true);
        }
    }

    /** Gives the lock up after a failure. Throws if a loss is what made the work fail. */
    private void explain(Throwable failure) {
        boolean wasLost = isLost();
        abandonIfNeeded(failure);
        if (wasLost && !(failure instanceof Error || failure instanceof LockLostException)) {
            LockLostException lost = lost();
            lost.addSuppressed(failure);
            throw lost;
        }
    }

    private Call<Void> beginSetValue(byte[] value) {
        byte[] key = Text.encode(key());
        return new Call<Void>(client.dispatcher, key, null)
                .begin(receiver -> Native.beginSetValue(handle, key, value, receiver));
    }

    /** The end of the lock explains any failure of a change. */
    private LeaseholdException explained(LeaseholdException failure) {
        return isValid() ? failure : lost();
    }

    /** After a close of the client, a release does the same, and waits for the confirmation. */
    private boolean mustAbandon() {
        return isLost() && !isLostToClose();
    }

    /** Returns null if the lock is lost, the client has no more events, or the heap is full. */
    private Call<Void> beginRelease() {
        try {
            return isLost() ? null : new Call<Void>(client.dispatcher, null, null)
                    .begin(receiver -> Native.beginRelease(handle, receiver));
        } catch (RuntimeException | VirtualMachineError e) {
            return null;
        }
    }

    private int release(long timeoutMillis) {
        return mustAbandon() ? Native.abandon(handle) : Native.release(handle, timeoutMillis);
    }

    /** Takes the result of the release. */
    private Void finish(int code) {
        cleanUp();
        if (isLost()) {
            throw lost();
        }
        // After other failures the C library keeps trying, and at worst the lease runs out.
        if (Failure.isLoss(code)) {
            throw Failure.of(code).toException(key());
        }
        return null;
    }

    private <T> CompletableFuture<T> notification(Signal signal, Supplier<T> value) {
        var future = new CompletableFuture<T>();
        signal.then(() -> {
            if (hasEnded() && !isLost()) {
                future.cancel(false);
            } else {
                future.complete(value.get());
            }
        });
        return future;
    }
}
