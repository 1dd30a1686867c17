package leasehold;

import java.lang.foreign.Arena;
import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;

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
        checkNew(hasStarted.get());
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
        checkNew(hasStarted.get());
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
        checkNew(hasStarted.get());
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
     * other interrupt {@linkplain Partition#abandon abandons} its partition.
     *
     * @param work what to do for one partition
     * @throws ExecutionException after leaving, if work failed without an {@link #onError} handler
     * @throws InterruptedException after leaving, if this thread was interrupted
     * @throws IllegalStateException if this worker has been run before
     */
    public void run(Work<? super Partition, Exception> work)
            throws ExecutionException, InterruptedException {
        Objects.requireNonNull(work, "work");
        Threads.checkInterrupt();
        checkNew(hasStarted.getAndSet(true));
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        long receiver = 0;
        try {
            long id = client.dispatcher.add(event -> receive(event, work, loader));
            receiver = id;
            Threads.LIFECYCLE.execute(() -> join(id));
            Threads.await(left);
        } catch (InterruptedException e) {
            close();
            throw e;
        } finally {
            left.complete(null);
            client.dispatcher.remove(receiver);
        }
        if (workFailure.get() != null) {
            throw workFailure.get();
        }
    }

    /**
     * {@return a future for {@link #run}} Cancelling it makes the worker leave.
     * @param work what to do for one partition
     */
    public CompletableFuture<Void> runAsync(Work<? super Partition, Exception> work) {
        return AsyncCall.run(() -> {
            try {
                run(work);
            } catch (ExecutionException e) {
                throw new CompletionException(e.getMessage(), e.getCause());
            }
        });
    }

    /** Starts handing all partitions over. Does not block, and may be called from any thread. */
    public void leave() {
        isLeaving = true;
        Native.LEAVE.attempt(handle);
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
            left.exceptionally(_ -> null).join();
        }
    }

    private static void checkNew(boolean hasStarted) {
        if (hasStarted) {
            throw new IllegalStateException("this worker has been run; get a new one");
        }
    }

    private void join(long receiver) {
        try (var arena = Arena.ofConfined()) {
            var options = Struct.options(arena, receiver).set("lock_delay_ms", lockDelayMillis);
            client.sessions.makeRoom();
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
                var partition = new Partition(event);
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
                partitions.values().forEach(partition -> partition.hold.end(loss));
                if (failure == null) {
                    left.complete(null);
                } else {
                    left.completeExceptionally(failure.toException());
                }
            }
            default -> {
                Partition partition = partitions.get(event.source());
                if (partition != null) {
                    partition.hold.receive(event);
                }
            }
        }
    }

    private void serve(Partition partition, Work<? super Partition, ?> work) {
        Hold hold = partition.hold;
        try {
            hold.interruptOnLoss();
            runOrRestart(partition, work);
        } catch (Throwable e) {
            String message = "the work for partition " + partition.number() + " failed";
            workFailure.compareAndSet(null, new ExecutionException(message, e));
            leave();
        } finally {
            hold.close();
            partitions.remove(hold.handle);
            Native.RELEASE.attempt(hold.handle, 0);
        }
    }

    private void runOrRestart(Partition partition, Work<? super Partition, ?> work)
            throws Exception {
        try {
            partition.check();
            work.run(partition);
        } catch (Exception e) {
            Failure reason = partition.hold.endReason();
            boolean isLost = reason != null && reason != Hold.RELEASED;
            if (isLost || Hold.isInterruption(e)) {
                partition.abandon();
            } else if (onError == null) {
                throw e;
            } else {
                onError.accept(partition, e);
                Native.RESTART.attempt(partition.hold.handle);
            }
        }
    }
}
