package leasehold;

import java.util.Arrays;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;

/**
 * The threads whose last check of a hold has succeeded, and that may thus be in the middle of a step. A failure frees
 * the hold under none of them. Every doubt counts as a step. The first thread needs no heap.
 */
final class Checkers {
    /** A check looks through them all. */
    private static final int FURTHER_MAX = 64;
    private static final long LOOK_EVERY_NANOS = TimeUnit.MILLISECONDS.toNanos(10);
    private static final Thread[] NONE = {};
    /** Where the threads of the JDK's pools wait for their next task. */
    private static final Set<String> BETWEEN_TASKS = Set.of(
            "java.util.concurrent.ThreadPoolExecutor.getTask", "java.util.concurrent.ForkJoinPool.awaitWork");

    private volatile Thread first;
    private volatile Thread[] further = NONE;
    private volatile boolean hasUnknown;

    void addCaller() {
        Thread caller = Thread.currentThread();
        if (!hasUnknown && !has(caller)) {
            add(caller);
        }
    }

    void removeCaller() {
        remove(Thread.currentThread());
    }

    /** Counts a thread whose end cannot be seen. */
    void addUnknown() {
        hasUnknown = true;
    }

    synchronized void clear() {
        first = null;
        further = NONE;
        hasUnknown = false;
    }

    /** Whether a thread other than the caller may be in a step. Those that are not are forgotten. */
    boolean hasAnyInStep() {
        try {
            removeCaller();
            forgetIfIdle(first);
            for (Thread thread : further) {
                forgetIfIdle(thread);
            }
        } catch (VirtualMachineError e) {
            // Those that remain count.
        }
        return hasUnknown || first != null || further.length > 0;
    }

    /** Waits until none is in a step, at most this long. */
    void await(long nanos) {
        long start = System.nanoTime();
        while (hasAnyInStep() && System.nanoTime() - start < nanos) {
            LockSupport.parkNanos(LOOK_EVERY_NANOS);
        }
    }

    private boolean has(Thread thread) {
        if (first == thread) {
            return true;
        }
        for (Thread other : further) {
            if (other == thread) {
                return true;
            }
        }
        return false;
    }

    private synchronized void add(Thread thread) {
        if (first == null) {
            first = thread;
            return;
        }
        try {
            Thread[] living = Arrays.stream(further).filter(Thread::isAlive).toArray(Thread[]::new);
            Thread[] all = Arrays.copyOf(living, living.length + 1);
            all[living.length] = thread;
            further = all;
            hasUnknown |= all.length > FURTHER_MAX;
        } catch (VirtualMachineError e) {
            hasUnknown = true;
        }
    }

    private void remove(Thread thread) {
        if (!has(thread)) {
            return;
        }
        synchronized (this) {
            if (first == thread) {
                first = null;
                return;
            }
            try {
                further = Arrays.stream(further).filter(other -> other != thread).toArray(Thread[]::new);
            } catch (VirtualMachineError e) {
                // It goes on counting.
            }
        }
    }

    private void forgetIfIdle(Thread thread) {
        if (thread != null && (!Workers.canWork(thread) || isBetweenTasks(thread))) {
            remove(thread);
        }
    }

    private static boolean isBetweenTasks(Thread thread) {
        return Arrays.stream(thread.getStackTrace())
                .anyMatch(frame -> BETWEEN_TASKS.contains(frame.getClassName() + "." + frame.getMethodName()));
    }
}
