package leasehold;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;

/**
 * The future of a call, or a stage derived from it. If the user completes it, the call is cancelled.
 *
 * <p>A derived stage that is cancelled or times out never runs its function, so nobody would close
 * the lock that arrives later. Such a stage therefore cancels the call too.
 */
final class AsyncCall<T> extends CompletableFuture<T> {
    private static final int OPEN = 0, ANSWERED = 1, PREEMPTED = 2;

    private final AsyncCall<?> origin;
    /** Whoever changes the origin's state first decides whether the outcome is delivered. */
    private final AtomicInteger state = new AtomicInteger(OPEN);
    private volatile Runnable cancellation;

    AsyncCall() {
        origin = this;
    }

    private AsyncCall(AsyncCall<?> origin) {
        this.origin = origin;
    }

    /** Sets how to cancel the call. The action must not block, and may run twice. */
    void onCancel(Runnable action) {
        cancellation = action;
        if (isPreempted()) {
            action.run();
        }
    }

    /** Returns whether the future has this result. Like the next method, it can be repeated. */
    boolean deliver(T result) {
        if (answer()) {
            super.complete(result);
        }
        return !isPreempted() && !isCompletedExceptionally() && getNow(null) == result;
    }

    void fail(Throwable failure) {
        if (answer()) {
            super.completeExceptionally(failure);
        }
    }

    @Override
    public <U> CompletableFuture<U> newIncompleteFuture() {
        return new AsyncCall<>(origin);
    }

    @Override
    public boolean cancel(boolean mayInterruptIfRunning) {
        return preempt(() -> super.cancel(mayInterruptIfRunning));
    }

    @Override
    public boolean complete(T value) {
        return preempt(() -> super.complete(value));
    }

    @Override
    public boolean completeExceptionally(Throwable failure) {
        return preempt(() -> super.completeExceptionally(failure));
    }

    private boolean isPreempted() {
        return state.get() == PREEMPTED;
    }

    private boolean answer() {
        state.compareAndSet(OPEN, ANSWERED);
        return !isPreempted();
    }

    /** Stops the call first, because the completion runs dependent stages, which may block. */
    private boolean preempt(BooleanSupplier completion) {
        if (isDone() || !origin.state.compareAndSet(OPEN, PREEMPTED)) {
            return completion.getAsBoolean();
        }
        Runnable action = origin.cancellation;
        if (action != null) {
            action.run();
        }
        boolean hasCompleted = completion.getAsBoolean();
        origin.cancel(false);
        return hasCompleted;
    }
}
