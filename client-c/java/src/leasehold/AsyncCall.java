package leasehold;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/**
 * The future of a blocking method that runs on a virtual thread, or a stage derived from it.
 *
 * <p>A derived stage that is cancelled or times out never runs its function, so nobody would close
 * the lock that arrives later. Such a stage therefore cancels the call.
 */
final class AsyncCall<T> extends CompletableFuture<T> {
    /** A blocking method without a result. */
    interface Action {
        void run() throws Exception;
    }

    private final Future<?> origin;

    private AsyncCall(Future<?> origin) {
        this.origin = origin;
    }

    static CompletableFuture<Void> run(Action action) {
        return supply(() -> {
            action.run();
            return null;
        });
    }

    static <T> CompletableFuture<T> supply(Callable<T> call) {
        return supply(call, _ -> {});
    }

    /** If somebody else completes the future first, interrupts the call and discards its result. */
    static <T> CompletableFuture<T> supply(Callable<T> call, Consumer<T> discard) {
        var future = new AsyncCall<T>(null);
        var hasReturned = new AtomicBoolean();
        Thread thread = Thread.ofVirtual().name("leasehold-async").start(() -> {
            try {
                T result = call.call();
                hasReturned.set(true);
                if (!future.complete(result)) {
                    discard.accept(result);
                }
            } catch (Throwable e) {
                hasReturned.set(true);
                future.completeExceptionally(e);
            }
        });
        future.whenComplete((_, _) -> {
            if (!hasReturned.get()) {
                thread.interrupt();
            }
        });
        return future;
    }

    @Override
    public <U> CompletableFuture<U> newIncompleteFuture() {
        return new AsyncCall<>(origin == null ? this : origin);
    }

    @Override
    public boolean cancel(boolean mayInterruptIfRunning) {
        return cancelOriginIf(super.cancel(mayInterruptIfRunning));
    }

    @Override
    public boolean complete(T value) {
        return cancelOriginIf(super.complete(value));
    }

    @Override
    public boolean completeExceptionally(Throwable failure) {
        return cancelOriginIf(super.completeExceptionally(failure));
    }

    private boolean cancelOriginIf(boolean hasCompleted) {
        if (hasCompleted && origin != null) {
            origin.cancel(true);
        }
        return hasCompleted;
    }
}
