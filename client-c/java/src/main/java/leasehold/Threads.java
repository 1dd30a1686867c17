package leasehold;

import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;

/**
 * Platform threads, also for blocking C calls, which would pin a carrier and ignore interrupts. All
 * are daemons, and keep working during shutdown hooks. Each belongs to a client and ends with it,
 * so that none keeps the class loader alive.
 */
final class Threads {
    static final long IDLE_SECONDS = 5;

    private static final long PAUSE_NANOS = TimeUnit.MILLISECONDS.toNanos(20);

    private Threads() {}

    static Thread daemon(String name, Runnable task) {
        var thread = new Thread(null, task, name, 0, false);
        thread.setDaemon(true);
        return thread;
    }

    /** Runs a task in a pool and waits for it. Leaves the interrupt status as it is. */
    static <T> T callUninterruptibly(Executor pool, FutureTask<T> task) {
        pool.execute(task);
        boolean wasInterrupted = false;
        try {
            while (true) {
                try {
                    return await(task);
                } catch (InterruptedException e) {
                    wasInterrupted = true;
                }
            }
        } finally {
            if (wasInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    /** Leaves the interrupt status as it is. */
    static void awaitUninterruptibly(CountDownLatch latch, long nanos) {
        boolean wasInterrupted = false;
        for (long end = System.nanoTime() + nanos; latch.getCount() > 0 && end - System.nanoTime() > 0; ) {
            try {
                latch.await(end - System.nanoTime(), TimeUnit.NANOSECONDS);
            } catch (InterruptedException e) {
                wasInterrupted = true;
            }
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
    }

    static <T> T await(Future<T> future) throws InterruptedException {
        try {
            return future.get();
        } catch (ExecutionException e) {
            throw rethrow(e.getCause());
        }
    }

    /** Waits a moment before something that has run out of memory is tried again. */
    static void pause() {
        Thread.interrupted();
        LockSupport.parkNanos(PAUSE_NANOS);
    }

    static void checkInterrupt() throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
    }

    /** Throws on this thread what another thread has caught. */
    static RuntimeException rethrow(Throwable thrown) {
        if (thrown instanceof Error error) {
            throw error;
        }
        if (thrown instanceof LeaseholdException) {
            thrown.fillInStackTrace(); // The caller's stack says more about a refused call.
        }
        throw thrown instanceof RuntimeException e ? e : new IllegalStateException(thrown);
    }
}
