package leasehold;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedTransferQueue;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/**
 * A pool whose threads run where the client's thread does, even if a pinned thread starts them.
 *
 * <p>Java cannot place another thread, so the starter leaves its CPU to the new thread until that
 * has placed itself. Behind a real-time starter that spins, it would never run. The wait cannot be
 * in {@link Thread#start}, because the pools of newer JDKs do not call that method.
 */
final class PlacedPool extends ThreadPoolExecutor {
    /** The thread that the caller of {@link #execute} has made, if any. */
    private final ThreadLocal<Worker> made = new ThreadLocal<>();

    private PlacedPool(String name, long client, int core, int max, BlockingQueue<Runnable> queue) {
        super(core, max, Threads.IDLE_SECONDS, TimeUnit.SECONDS, queue);
        allowCoreThreadTimeOut(true);
        setThreadFactory(task -> {
            var worker = new Worker(name, client, task);
            made.set(worker);
            return worker;
        });
    }

    /** Returns a pool that rejects a task if all its threads are busy. */
    static PlacedPool direct(String name, long client, int threads) {
        return new PlacedPool(name, client, 0, threads, new SynchronousQueue<>());
    }

    /** Returns a pool that queues a task if all its threads are busy. */
    static PlacedPool queued(String name, long client, int threads) {
        return new PlacedPool(name, client, threads, threads, new LinkedTransferQueue<>());
    }

    @Override
    public void execute(Runnable task) {
        try {
            super.execute(task);
            awaitPlacing();
        } finally {
            made.remove();
        }
    }

    private void awaitPlacing() {
        try {
            Worker worker = made.get();
            if (worker != null && worker.isAlive()) {
                Threads.awaitUninterruptibly(worker.isPlaced);
            }
        } catch (VirtualMachineError e) {
            // The task was accepted, so the caller must not count it as failed.
        }
    }

    private static final class Worker extends Thread {
        private final CountDownLatch isPlaced = new CountDownLatch(1);
        private final long client;

        Worker(String name, long client, Runnable task) {
            super(null, task, name, 0, false);
            setDaemon(true);
            this.client = client;
        }

        @Override
        public void run() {
            try {
                Native.placeThread(client);
            } finally {
                isPlaced.countDown();
            }
            super.run();
        }
    }
}
