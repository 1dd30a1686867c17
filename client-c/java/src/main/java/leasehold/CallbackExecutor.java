package leasehold;

import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import leasehold.Tasks.Task;

/**
 * Runs tasks that may block, on platform threads, even while the JVM has no heap or no new threads.
 *
 * <p>The JDK's executors allocate and start threads when a task is submitted. Here, a thread is
 * started in advance: the last free thread starts a spare before it runs a task. If that fails, the
 * tasks take turns. A task that runs out of memory is repeated, so it must tolerate that.
 *
 * <p>One free thread, the leader, waits for tasks. The others wait to lead, and end if that takes
 * long. Submitting takes no lock.
 */
final class CallbackExecutor {
    private static final long IDLE_NANOS = TimeUnit.SECONDS.toNanos(Threads.IDLE_SECONDS);

    private final String name;
    private final Runnable serve = this::serve;
    private final Tasks submitted = new Tasks();
    /** The threads that run no task, including one that is being started. */
    private final AtomicInteger free = new AtomicInteger(1);
    /** The tasks that a leader has taken from {@link #submitted}. */
    private volatile Task queue;
    private volatile Thread leader;
    private volatile boolean isClosed;

    CallbackExecutor(String name) {
        this.name = name;
    }

    void start() {
        Threads.daemon(name, serve).start();
    }

    void submit(Task task) {
        if (submitted.add(task)) {
            LockSupport.unpark(leader);
        } else if (!tryStart(task.action)) {
            task.action.run(); // The client is closed, so this delays no other report.
        }
    }

    /** Tries again to start a thread, if tasks wait because that has failed. */
    void recover() {
        if (queue != null || !submitted.isEmpty()) {
            ensureSpare();
        }
    }

    /** Lets the threads end when all tasks are done. Each later task gets a thread of its own. */
    void close() {
        isClosed = true;
        LockSupport.unpark(leader);
    }

    private void serve() {
        while (awaitLead()) {
            Task task = awaitTask();
            resign();
            if (task == null) {
                return;
            }
            free.decrementAndGet();
            ensureSpare();
            run(task);
            free.incrementAndGet();
        }
    }

    private synchronized boolean awaitLead() {
        long start = System.nanoTime();
        while (leader != null) {
            if (System.nanoTime() - start >= IDLE_NANOS) {
                free.decrementAndGet();
                return false;
            }
            try {
                wait(IDLE_NANOS / 1_000_000);
            } catch (InterruptedException | VirtualMachineError e) {
                // Only closing the client ends its threads.
            }
        }
        leader = Thread.currentThread();
        return true;
    }

    private synchronized void resign() {
        leader = null;
        notify();
    }

    /** Returns null if the executor is closed and has no tasks left. */
    private Task awaitTask() {
        while (queue == null) {
            boolean isLast = isClosed;
            queue = isLast ? submitted.seal() : submitted.drain();
            if (queue == null) {
                if (isLast) {
                    return null;
                }
                Thread.interrupted();
                LockSupport.park();
            }
        }
        Task task = queue;
        queue = task.next;
        return task;
    }

    private void run(Task task) {
        Thread.interrupted(); // An earlier task may have left an interrupt.
        try {
            task.action.run();
        } catch (VirtualMachineError e) {
            Threads.pause();
            submit(task);
        }
    }

    private void ensureSpare() {
        if (free.compareAndSet(0, 1) && !tryStart(serve)) {
            free.decrementAndGet();
        }
    }

    private boolean tryStart(Runnable action) {
        try {
            Threads.daemon(name, action).start();
            return true;
        } catch (VirtualMachineError e) {
            return false;
        }
    }
}
