package leasehold;

import java.lang.foreign.Arena;
import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;
import java.util.function.Consumer;

/**
 * A worker of a partition group, from {@link Client#group}. Set its options, and then run it once.
 * The worker outlasts outages, and joins again if its lease has ended.
 *
 * {@snippet :
 * var group = client.group("orders", 12);
 * Runtime.getRuntime().addShutdownHook(new Thread(group::close));
 * group.run(partition -> {
 *     while (!partition.isStopping()) {
 *         consumeBatch(partition.number(), partition.token());
 *     }
 * });
 * }
 */
public final class Group implements AutoCloseable {
    private static final long REJOIN_NANOS = TimeUnit.MILLISECONDS.toNanos(100);

    private final Client client;
    private final String name;
    private final int count;
    private final Map<Long, Partition> partitions = new ConcurrentHashMap<>();
    private final AtomicBoolean hasStarted = new AtomicBoolean();
    private final AtomicReference<ExecutionException> workFailure = new AtomicReference<>();
    private final CompletableFuture<Void> left = new CompletableFuture<>();
    private long graceMillis;
    private long lockDelayMillis;
    private BiConsumer<? super Partition, ? super Exception> onError;
    private volatile long handle;
    private volatile boolean isLeaving;

    Group(Client client, String name, int partitions) {
        this.client = client;
        this.name = Arguments.text("name", name);
        this.count = Arguments.positive("partitions", partitions);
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
     * interrupted and no longer waited for, and its exception is ignored. Work that ends with any
     * other interrupt, or with an {@link Error}, {@linkplain Hold#abandon abandons} its partition.
     *
     * @param work what to do for one partition
     * @throws ExecutionException after leaving, if work threw an {@link Error}, or an exception
     *     that no {@link #onError} handler took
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
            Threads.LIFECYCLE.execute(() -> join(event -> receive(event, work, loader)));
            Threads.await(left);
        } catch (InterruptedException e) {
            close();
            throw e;
        } finally {
            left.complete(null);
        }
        if (workFailure.get() != null) {
            throw workFailure.get();
        }
    }

    /** Starts handing all partitions over. Does not block, and may be called from any thread. */
    public void leave() {
        isLeaving = true;
        Native.LEAVE.attempt(handle);
    }

    /**
     * Leaves the group, and waits until all partitions are handed over, even if the thread is
     * interrupted. This suits a shutdown hook. The work itself should call {@link #leave} instead,
     * because it would wait here for its own grace period. If a partition is abandoned meanwhile,
     * the worker also waits out the lock-delay.
     */
    @Override
    public void close() {
        leave();
        if (hasStarted.get()) {
            left.exceptionally(_ -> null).join();
        }
    }

    private void join(Consumer<Event> onEvent) {
        try (var arena = Arena.ofConfined()) {
            long receiver = client.dispatcher.add(onEvent);
            left.whenComplete((_, _) -> client.dispatcher.remove(receiver));
            var options = Struct.options(arena, receiver).set("lock_delay_ms", lockDelayMillis);
            while (handle == 0 && !isLeaving) {
                try {
                    handle = Native.JOIN.create(client.handle, name, count, client.ttlMillis,
                            graceMillis, options.memory(), Native.FOREVER);
                } catch (UnavailableException _) {
                    LockSupport.parkNanos(REJOIN_NANOS);
                }
            }
            if (handle == 0) {
                left.complete(null);
            } else if (isLeaving) {
                leave();
            }
        } catch (Throwable e) {
            left.completeExceptionally(e);
        }
    }

    private void receive(Event event, Work<? super Partition, ?> work, ClassLoader loader) {
        switch (event.kind()) {
            case Event.PARTITION -> {
                var partition = new Partition(event, () -> partitions.remove(event.source()));
                partitions.put(event.source(), partition);
                Thread thread = Threads.daemons("leasehold-" + name + "-" + partition.number())
                        .newThread(() -> serve(partition, work));
                thread.setContextClassLoader(loader);
                thread.start();
            }
            case Event.LEFT, Event.SHUTDOWN -> {
                // The loss of a partition whose work is still running may be reported too late.
                Failure failure = event.failure();
                Failure loss = failure == null ? Failure.of(Failure.GRACE_OVER) : failure;
                partitions.values().forEach(partition -> partition.end(loss));
                if (failure == null) {
                    left.complete(null);
                } else {
                    left.completeExceptionally(failure.toException());
                }
            }
            default -> {
                if (partitions.get(event.source()) instanceof Partition partition) {
                    partition.receive(event);
                }
            }
        }
    }

    private void serve(Partition partition, Work<? super Partition, ?> work) {
        try {
            partition.addWorker();
            runOrRestart(partition, work);
        } catch (Throwable e) {
            String message = "the work for partition " + partition.number() + " failed";
            workFailure.compareAndSet(null, new ExecutionException(message, e));
            leave();
            if (Hold.wasCutShort(e)) {
                partition.abandon();
            }
        } finally {
            if (partition.markClosed()) {
                Native.RELEASE.attempt(partition.handle, 0);
                partition.cleanUp.run();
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
                Native.RESTART.attempt(partition.handle);
            }
        }
    }
}
