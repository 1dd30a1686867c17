package leasehold;

import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeoutException;

/** Keeps the lock of {@link Lock#call} until the future that the work has returned is complete. */
final class FutureWork {
    private FutureWork() {}

    static boolean isUnfinished(Object result) {
        return asFuture(result) instanceof Future<?> future && !future.isDone();
    }

    /** Applies the rules for a failure if the result is a future that has failed already. */
    static void judgeFinished(Lock lock, Object result) {
        if (asFuture(result) instanceof Future<?> future && future.state() != Future.State.SUCCESS) {
            lock.abandonIfNeeded(future.isCancelled() ? new CancellationException() : future.exceptionNow());
        }
    }

    /** Returns what the caller gets in place of the result. */
    static <R> R follow(Lock lock, R result) {
        Future<?> work = (Future<?>) asFuture(result);
        lock.leaveTo(work);
        if (!(work instanceof CompletableFuture<?> stage)) {
            lock.whenLost().thenRun(() -> work.cancel(true));
            Threads.daemon("leasehold-future", () -> await(lock, work)).start();
            return result;
        }
        // A caller that cancels a future does not stop its work, so the lock follows another one.
        var outcome = new CompletableFuture<Object>();
        lock.whenLost().thenAccept(loss -> {
            outcome.completeExceptionally(loss);
            stage.cancel(true);
        });
        stage.whenComplete((value, failure) -> end(lock, failure).whenComplete((none, loss) -> {
            if (loss == null && failure == null) {
                outcome.complete(value);
            } else {
                outcome.completeExceptionally(loss == null ? failure : loss);
            }
        }));
        // No program can name the JDK's own subclasses, so it expects none of them.
        boolean isPlain = result.getClass().getClassLoader() == null || result instanceof AsyncCall;
        @SuppressWarnings("unchecked")
        R returned = isPlain ? (R) outcome : result;
        return returned;
    }

    /** The future of a minimal stage throws if it is asked directly. */
    private static Object asFuture(Object result) {
        if (!(result instanceof CompletionStage<?> stage)) {
            return result;
        }
        try {
            return stage.toCompletableFuture();
        } catch (UnsupportedOperationException allowed) {
            var copy = new CompletableFuture<Object>();
            stage.whenComplete((value, failure) -> {
                if (failure == null) {
                    copy.complete(value);
                } else {
                    copy.completeExceptionally(failure);
                }
            });
            return copy;
        }
    }

    private static void await(Lock lock, Future<?> work) {
        try {
            work.get();
            // See the close in Hold.end.
            synchronized (lock.checkers) {
                end(lock, null);
            }
        } catch (ExecutionException e) {
            end(lock, e); // Whatever its cause, the task has ended.
        } catch (CancellationException | InterruptedException e) {
            end(lock, e);
        }
    }

    private static CompletableFuture<Void> end(Lock lock, Throwable failure) {
        if (failure == null) {
            return lock.releaseAsync();
        }
        // Somebody else has completed the future, and its task may run on any thread.
        Throwable cause = failure instanceof CompletionException ? failure.getCause() : failure;
        if (cause instanceof CancellationException || cause instanceof TimeoutException) {
            if (lock.isLostToClose()) {
                return CompletableFuture.failedFuture(lock.lost()); // The lock expires.
            }
            lock.checkers.addUnknown();
        }
        boolean wasLost = lock.isLost();
        lock.abandonIfNeeded(failure);
        return wasLost ? CompletableFuture.failedFuture(lock.lost()) : lock.releaseAsync();
    }
}
