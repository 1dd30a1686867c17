package leasehold;

import java.util.Arrays;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;

/**
 * The threads whose last check of a hold has succeeded, and that may thus be in the middle of a step. A failure frees
 * the hold under none of them. Every doubt counts as a step. The first thread needs no heap.
 */
final class Checkers {
    /** Up to this many further threads, those that have ended are not looked for. */
    private static final int PRUNE_AT_MIN = 64;
    private static final long LOOK_EVERY_NANOS = TimeUnit.MILLISECONDS.toNanos(10);
    /** Where the threads of the JDK's pools, and those that complete our futures, wait for their next task. */
    private static final Set<String> BETWEEN_TASKS = Set.of(
            "java.util.concurrent.ThreadPoolExecutor.getTask", "java.util.concurrent.ForkJoinPool.awaitWork",
            CallbackExecutor.class.getName() + ".awaitTask", CallbackExecutor.class.getName() + ".awaitLead");

    private volatile Thread first;
    /** Null until a second thread checks. */
    private volatile Set<Thread> further;
    private int pruneAt = PRUNE_AT_MIN;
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
        further = null;
        hasUnknown = false;
    }

    /** Whether a thread other than the caller may be in a step. Those that are not are forgotten. */
    boolean hasAnyInStep() {
        Set<Thread> others = further;
        try {
            removeCaller();
            forgetIfIdle(first);
            if (others != null) {
                others.forEach(this::forgetIfIdle);
            }
        } catch (VirtualMachineError e) {
            // Those that remain count.
        }
        return hasUnknown || first != null || others != null && !others.isEmpty();
    }

    /** Waits until none is in a step, at most this long. */
    void await(long nanos) {
        long start = System.nanoTime();
        while (hasAnyInStep() && System.nanoTime() - start < nanos) {
            LockSupport.parkNanos(LOOK_EVERY_NANOS);
        }
    }

    private boolean has(Thread thread) {
        Set<Thread> others = further;
        return first == thread || others != null && others.contains(thread);
    }

    private synchronized void add(Thread thread) {
        if (first == null) {
            first = thread;
            return;
        }
        try {
            if (further == null) {
                further = ConcurrentHashMap.newKeySet();
            }
            further.add(thread);
            if (further.size() > pruneAt) {
                further.removeIf(other -> !other.isAlive());
                pruneAt = Math.max(PRUNE_AT_MIN, 2 * further.size());
            }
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
            } else if (further != null) {
                further.remove(thread);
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
