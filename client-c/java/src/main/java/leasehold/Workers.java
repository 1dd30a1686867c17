package leasehold;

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

    boolean isEmpty() {
        return first == null;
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
