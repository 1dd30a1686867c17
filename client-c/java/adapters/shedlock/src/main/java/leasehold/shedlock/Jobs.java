package leasehold.shedlock;

import java.time.Duration;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import leasehold.PendingClient;
import net.javacrumbs.shedlock.support.LockException;

/** Counts a provider's running jobs, so that its client and its timer stay until the last ends. */
final class Jobs {
    private final PendingClient client;
    private final ScheduledThreadPoolExecutor timer = new ScheduledThreadPoolExecutor(1, task -> {
        var thread = new Thread(task, "leasehold-shedlock");
        thread.setDaemon(true);
        return thread;
    });
    private int running;
    private boolean isClosed;

    Jobs(PendingClient client) {
        this.client = client;
        timer.setRemoveOnCancelPolicy(true);
        timer.setExecuteExistingDelayedTasksAfterShutdownPolicy(false);
    }

    synchronized void begin(String key) {
        if (isClosed) {
            throw new LockException("cannot lock \"" + key + "\": the provider is closed");
        }
        running++;
    }

    void end() {
        synchronized (this) {
            running--;
        }
        closeClientIfUnused();
    }

    /** Only a running job may call this. */
    Future<?> after(Duration delay, Runnable action) {
        return timer.schedule(action, TimeUnit.NANOSECONDS.convert(delay), TimeUnit.NANOSECONDS);
    }

    void close() {
        synchronized (this) {
            isClosed = true;
        }
        closeClientIfUnused();
    }

    private void closeClientIfUnused() {
        synchronized (this) {
            if (!isClosed || running > 0) {
                return;
            }
        }
        timer.shutdown();
        client.close();
    }
}
