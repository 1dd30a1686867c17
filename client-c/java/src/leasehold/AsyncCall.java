package leasehold;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;

/**
 * The future of a blocking method that runs on a virtual thread, or a stage derived from it.
 *
 * <p>A derived stage that is cancelled or times out never runs its function, so nobody would close
 * the lock that arrives later. Such a stage therefore cancels the call.
 */
final class AsyncCall<T> extends CompletableFuture<T> {
    private final AsyncCall<?> origin;
    /** Whoever takes the origin's thread out decides whether the result is delivered. */
    private final AtomicReference<Thread> undecided = new AtomicReference<>();

    private AsyncCall(AsyncCall<?> origin) {
        this.origin = origin == null ? this : origin;
    }

    static <T> CompletableFuture<T> supply(Callable<T> call) {
        return supply(call, _ -> {});
    }

    /** If somebody else completes the future first, interrupts the call and discards its result. */
    static <T> CompletableFuture<T> supply(Callable<T> call, Consumer<T> discard) {
        var future = new AsyncCall<T>(null);
        Thread thread = Thread.ofVirtual().unstarted(() -> future.run(call, discard));
        future.undecided.set(thread);
        thread.start();
        return future;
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

    private void run(Callable<T> call, Consumer<T> discard) {
        try {
            T result = call.call();
            if (undecided.getAndSet(null) == null || !super.complete(result)) {
                discard.accept(result);
            }
        } catch (Throwable e) {
            if (undecided.getAndSet(null) != null) {
                super.completeExceptionally(e);
            }
        }
    }

    /** Stops the call first, because the completion runs dependent stages, which may block. */
    private boolean preempt(BooleanSupplier completion) {
        Thread thread = isDone() ? null : origin.undecided.getAndSet(null);
        if (thread == null) {
            return completion.getAsBoolean();
        }
        thread.interrupt();
        boolean hasCompleted = completion.getAsBoolean();
        origin.cancel(false);
        return hasCompleted;
    }
}
