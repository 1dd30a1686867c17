package leasehold;

import java.util.Arrays;

/** The threads that the loss of a hold interrupts. Only adding one needs heap. */
final class Workers {
    private static final class Worker {
        final Thread thread = Thread.currentThread();
        Worker next;
        boolean wasInterrupted;
    }

    private volatile Worker first;
    private boolean isClosed;

    synchronized void addCurrentThread() {
        if (findCurrentThread() == null) {
            var worker = new Worker();
            worker.next = first;
            first = worker;
        }
    }

    /** Also takes back its interrupt. */
    synchronized void removeCurrentThread() {
        Worker own = findCurrentThread();
        if (own == null) {
            return;
        }
        if (own.wasInterrupted) {
            Thread.interrupted();
        }
        if (first == own) {
            first = own.next;
        }
        for (Worker worker = first; worker != null; worker = worker.next) {
            if (worker.next == own) {
                worker.next = own.next;
            }
        }
    }

    boolean isEmpty() {
        return first == null;
    }

    /** Whether a thread other than this one can still work. Takes no lock, because the dispatcher may call it. */
    boolean hasOtherThan(Thread thread) {
        for (Worker worker = first; worker != null; worker = worker.next) {
            if (worker.thread != thread && canWork(worker.thread)) {
                return true;
            }
        }
        return false;
    }

    /** A thread that has called {@code System.exit} only waits for the shutdown hooks. */
    static boolean canWork(Thread thread) {
        return thread.isAlive() && Arrays.stream(thread.getStackTrace()).noneMatch(frame ->
                frame.getClassName().equals(Runtime.class.getName()) && frame.getMethodName().equals("exit"));
    }

    /** Interrupts each thread at most once. */
    synchronized void interrupt() {
        for (Worker worker = first; worker != null && !isClosed; worker = worker.next) {
            if (!worker.wasInterrupted && !worker.thread.isInterrupted()) {
                worker.wasInterrupted = true;
                worker.thread.interrupt();
            }
        }
    }

    /** Ends the interrupts, and takes back that of the calling thread. Returns true once. */
    synchronized boolean close(boolean isLost) {
        if (isLost) {
            interrupt(); // This call may have overtaken the report of the loss.
        }
        Worker own = findCurrentThread();
        if (own != null && own.wasInterrupted) {
            own.wasInterrupted = false;
            Thread.interrupted();
        }
        boolean wasOpen = !isClosed;
        isClosed = true;
        return wasOpen;
    }

    private Worker findCurrentThread() {
        Worker worker = first;
        while (worker != null && worker.thread != Thread.currentThread()) {
            worker = worker.next;
        }
        return worker;
    }
}
