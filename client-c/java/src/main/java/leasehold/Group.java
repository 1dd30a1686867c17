package leasehold;

import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BiConsumer;

/**
 * A worker of a partition group, from {@link Client#group}. Set its options, and then run it once.
 * The worker outlasts outages, and joins again if its lease has ended.
 *
 * <pre>{@code
 * var group = client.group("orders", 12);
 * Runtime.getRuntime().addShutdownHook(new Thread(group::close));
 * group.run(partition -> {
 *     while (!partition.isStopping()) {
 *         consumeBatch(partition.number(), partition.token());
 *     }
 * });
 * }</pre>
 */
public final class Group implements AutoCloseable {
    private final Client client;
    private final String name;
    private final int count;
    private final Id id;
    private final Map<Id, Partition> partitions = new ConcurrentHashMap<>();
    private final AtomicBoolean hasStarted = new AtomicBoolean();
    private final AtomicReference<Throwable> workFailure = new AtomicReference<>();
    private final CountDownLatch left = new CountDownLatch(1);
    private long graceMillis;
    private long lockDelayMillis;
    private long progressTimeoutMillis;
    private boolean isIndependent;
    private BiConsumer<? super Partition, ? super Exception> onError;
    private volatile long handle;
    private volatile boolean isLeaving;
    private volatile int failedPartition;
    /** Why the worker has left, or 0; and the explanation, if there was heap for it. */
    private volatile int leftCode;
    private volatile String leftText;

    Group(Client client, String name, int partitions) {
        this.client = client;
        this.name = Arguments.text("name", name);
        this.count = Arguments.positive("partitions", partitions);
        this.id = client.dispatcher.newId();
    }

    /**
     * Sets how long work may continue after it was asked to stop.
     *
     * @param grace from 100 milliseconds to 10 minutes; the default, or zero, is the client's TTL
     * @return this worker
     */
    public Group grace(Duration grace) {
        graceMillis = Arguments.millis("grace", grace);
        return this;
    }

    /**
     * Sets how long nobody gets a partition after it is lost or abandoned.
     *
     * @param delay at most a minute; the default is zero
     * @return this worker
     */
    public Group lockDelay(Duration delay) {
        lockDelayMillis = Arguments.millis("delay", delay);
        return this;
    }

    /**
     * Makes the worker give its partitions up if the work for any of them is stuck. They pass on
     * within this timeout plus the TTL after that work has last reported {@linkplain Hold#progress
     * progress}.
     *
     * @param timeout at least 100 milliseconds; the default, or zero, needs no reports
     * @return this worker
     */
    public Group progressTimeout(Duration timeout) {
        progressTimeoutMillis = Arguments.millis("timeout", timeout);
        return this;
    }

    /**
     * Declares that the work of a partition does not depend on their number, as in a Kafka topic. This
     * worker may then state more partitions than the group has. They start once all workers do.
     *
     * @return this worker
     */
    public Group independent() {
        isIndependent = true;
        return this;
    }

    /**
     * Restarts work that throws an exception, instead of leaving the group. The partition gets a
     * new fencing token after a pause, which doubles with each failure from 1 to 30 seconds.
     *
     * @param handler runs on the work's thread; if it throws, the worker leaves
     * @return this worker
     */
    public Group onError(BiConsumer<? super Partition, ? super Exception> handler) {
        onError = Objects.requireNonNull(handler, "handler");
        return this;
    }

    /**
     * Joins the group, and runs the work on a new daemon platform thread for each partition that
     * this worker gets. Returns when the worker has left.
     *
     * <p>The work should return soon after {@link Partition#isStopping}. If it returns unasked, it
     * runs again after a second. If its partition is lost or its grace period ends, the work is
     * interrupted and no longer waited for, and its exception is ignored. Work that throws
     * {@linkplain Hold#abandon abandons} its partition.
     *
     * @param work what to do for one partition
     * @throws ExecutionException after leaving, if work threw an {@link Error}, or an exception
     *     that no {@link #onError} handler took, or if there was no thread or heap to start it
     * @throws InterruptedException after leaving, if this thread was interrupted
     * @throws IllegalStateException if this worker has been run before
     */
    public void run(Work<? super Partition, Exception> work)
            throws ExecutionException, InterruptedException {
        Objects.requireNonNull(work, "work");
        Threads.checkInterrupt();
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        if (hasStarted.getAndSet(true)) {
            throw new IllegalStateException("this worker has been run; get a new one");
        }
        try {
            join(work, loader);
            left.await();
        } catch (Throwable e) {
            close();
            throw e;
        } finally {
            // The loss of a partition whose work is still running may not have been reported yet.
            endPartitions(leftCode == 0 ? ErrorCode.GRACE_OVER : leftCode);
            client.dispatcher.remove(id);
        }
        if (leftCode != 0) {
            client.dispatcher.checkRunning();
            var failure = leftText == null ? Failure.of(leftCode) : new Failure(leftCode, leftText);
            throw failure.toException(name);
        }
        if (workFailure.get() != null) {
            String message = "the work for partition " + failedPartition + " failed";
            throw new ExecutionException(message, workFailure.get());
        }
    }

    /** Starts handing all partitions over. Does not block, and may be called from any thread. */
    public void leave() {
        isLeaving = true;
        Native.leave(handle);
    }

    /**
     * Leaves the group, and waits until all partitions are handed over, even if the thread is
     * interrupted. This suits a shutdown hook. The work itself should call {@link #leave} instead,
     * because it would wait here for its own grace period.
     */
    @Override
    public void close() {
        leave();
        if (hasStarted.get()) {
            Threads.awaitUninterruptibly(left, Long.MAX_VALUE);
        }
    }

    private void join(Work<? super Partition, ?> work, ClassLoader loader) {
        try {
            client.dispatcher.add(id, event -> receive(event, work, loader));
            if (!isLeaving) {
                handle = Native.join(client.handle, Text.encode(name), count, client.ttlMillis,
                        graceMillis, lockDelayMillis, progressTimeoutMillis, isIndependent, id.value);
            }
        } finally {
            if (handle == 0) {
                left.countDown();
            } else if (isLeaving) {
                leave();
            }
        }
    }

    private void receive(Event event, Work<? super Partition, ?> work, ClassLoader loader) {
        switch (event.kind) {
            case Event.PARTITION -> start(event, work, loader);
            case Event.LEFT -> {
                try {
                    leftText = event.code == 0 ? null : event.value();
                } catch (VirtualMachineError e) {
                    // The code says enough.
                }
                markLeft(event.code);
            }
            case Event.SHUTDOWN -> {
                endPartitions(event.code);
                markLeft(event.code);
            }
            default -> {
                Partition partition = partitions.get(event.source);
                if (partition != null) {
                    partition.receive(event);
                }
            }
        }
    }

    /** Leaves if the work cannot start, so that a healthy worker gets the partition. */
    private void start(Event grant, Work<? super Partition, ?> work, ClassLoader loader) {
        try {
            var source = new Id(grant.source.value);
            var partition = new Partition(client.dispatcher, grant, () -> partitions.remove(source));
            partitions.put(source, partition);
            String threadName = "leasehold-" + name + "-" + grant.partition;
            Thread thread = Threads.daemon(threadName, () -> serve(partition, work));
            thread.setContextClassLoader(loader);
            thread.start();
        } catch (VirtualMachineError e) {
            fail(grant.partition, e);
            Native.release(grant.source.value, 0);
        }
    }

    private void fail(int partition, Throwable cause) {
        if (workFailure.compareAndSet(null, cause)) {
            failedPartition = partition;
        }
        leave();
    }

    private void markLeft(int code) {
        if (left.getCount() > 0) {
            leftCode = code;
            left.countDown();
        }
    }

    private void endPartitions(int code) {
        for (Partition partition : partitions.values()) {
            partition.end(code);
        }
    }

    private void serve(Partition partition, Work<? super Partition, ?> work) {
        try {
            partition.addWorker();
            runOrRestart(partition, work);
        } catch (Throwable e) {
            fail(partition.number(), e);
            partition.abandon();
        } finally {
            if (partition.markClosed()) {
                Native.release(partition.handle, partition.isAwaited() ? Client.CONFIRMATION_MILLIS : 0);
                partition.cleanUp();
            }
        }
    }

    private void runOrRestart(Partition partition, Work<? super Partition, ?> work)
            throws Exception {
        try {
            partition.check();
            work.run(partition);
        } catch (Exception e) {
            if (partition.isLost() || Hold.wasCutShort(e)) {
                partition.abandon();
            } else if (onError == null) {
                throw e;
            } else {
                onError.accept(partition, e);
                partition.giveUp(true);
            }
        }
    }
}
