package leasehold;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedTransferQueue;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/**
 * Platform threads for callbacks and for blocking C calls, which would pin a carrier and ignore
 * interrupts. All are daemons that end when idle, and that keep working during shutdown hooks.
 */
final class Threads {
    /** For the few calls that open or close a client, or join a group. */
    static final Executor LIFECYCLE = direct("leasehold-lifecycle", Integer.MAX_VALUE);

    private static final ThreadPoolExecutor CALLBACKS =
            direct("leasehold-callback", Integer.MAX_VALUE);
    private static final long IDLE_SECONDS = 5;

    private Threads() {}

    static ThreadFactory daemons(String name) {
        return Thread.ofPlatform().name(name).daemon().inheritInheritableThreadLocals(false)
                .factory();
    }

    /** Returns a pool that rejects a task if all its threads are busy. */
    static ThreadPoolExecutor direct(String name, int threads) {
        return new ThreadPoolExecutor(0, threads, IDLE_SECONDS, TimeUnit.SECONDS,
                new SynchronousQueue<>(), daemons(name));
    }

    /** Returns a pool that queues a task if all its threads are busy. */
    static Executor queued(String name, int threads) {
        var pool = new ThreadPoolExecutor(threads, threads, IDLE_SECONDS, TimeUnit.SECONDS,
                new LinkedTransferQueue<>(), daemons(name));
        pool.allowCoreThreadTimeOut(true);
        return pool;
    }

    /** Runs user code without waiting for a carrier or for other user code. */
    static void callBack(Runnable callback) {
        if (Thread.currentThread().isVirtual()) {
            // The pool has a lock, which the dispatcher must not share with virtual threads.
            CALLBACKS.getThreadFactory().newThread(callback).start();
        } else {
            CALLBACKS.execute(callback);
        }
    }

    /** Waits for a call, and leaves the interrupt status as it is. */
    static <T> T callUninterruptibly(Executor pool, Supplier<T> call) {
        if (!Thread.currentThread().isVirtual()) {
            return call.get();
        }
        try {
            return CompletableFuture.supplyAsync(call, pool).join();
        } catch (CompletionException e) {
            throw unchecked(e.getCause());
        }
    }

    static <T> T await(Future<T> future) throws InterruptedException {
        try {
            return future.get();
        } catch (ExecutionException e) {
            // The caller's stack says more about a refused call than that of a pooled thread.
            Throwable cause = e.getCause();
            throw unchecked(cause instanceof LeaseholdException ? cause.fillInStackTrace() : cause);
        }
    }

    static void checkInterrupt() throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
    }

    static RuntimeException unchecked(Throwable thrown) {
        if (thrown instanceof Error error) {
            throw error;
        }
        return thrown instanceof RuntimeException e ? e : new IllegalStateException(thrown);
    }
}
