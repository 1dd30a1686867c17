package leasehold;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;

/**
 * Passes a client's events to their receivers, on one platform thread. The C library renews locks
 * only while that thread runs, so no lock outlives the means to report its loss.
 *
 * <p>A receiver must not block or run user code; it leaves that to a {@link CallbackExecutor}. Nor
 * may it take a lock that virtual threads take: the next in line for that lock may be waiting for a
 * carrier, and would delay every loss. It must cope with a full heap, because the client breaks if
 * it throws.
 */
final class Dispatcher {
    private static final long SHORTEST_LIFE_MILLIS = 100;
    private static final long LONGEST_TICK_MILLIS = 500;

    /** Completes futures, and so runs the user's stages. */
    final CallbackExecutor callbacks = new CallbackExecutor("leasehold-callback");
    /** Interrupts work, which can block because it closes the channel that the work uses. */
    final CallbackExecutor interrupts = new CallbackExecutor("leasehold-interrupt");
    /** How many holds have work that the close of the client has interrupted, and that still runs. */
    final AtomicInteger stoppingWork = new AtomicInteger();
    /** The thread that has closed the client first. */
    volatile Thread closer;

    private final Map<Id, Consumer<Event>> receivers = new ConcurrentHashMap<>();
    private final AtomicLong lastId = new AtomicLong();
    private final Event event = new Event(0, 0);
    private final Event closed = new Event(Event.SHUTDOWN, ErrorCode.BAD_HANDLE);
    private final Event broken = new Event(Event.SHUTDOWN, ErrorCode.LIBRARY_FAULT);
    /** One of the two above, once the dispatcher has stopped. */
    private final AtomicReference<Event> last = new AtomicReference<>();
    private final long client;
    /** For how long the C library keeps working after each sign of life. */
    private final long lifeMillis;
    private final long tickMillis;
    private long lastTickNanos;
    private volatile Throwable fault;

    Dispatcher(long client, long ttlMillis) {
        this.client = client;
        lifeMillis = Math.max(SHORTEST_LIFE_MILLIS, ttlMillis / 10);
        // Up to two ticks pass between signs of life.
        tickMillis = Math.min(LONGEST_TICK_MILLIS, lifeMillis / 5);
    }

    void start() {
        try {
            callbacks.start();
            interrupts.start();
            tick();
            Threads.daemon("leasehold-events", this::run).start();
        } catch (Throwable e) {
            closeExecutors();
            throw e;
        }
    }

    /** Returns an id for a receiver, which the C library takes as {@code user}. */
    Id newId() {
        return new Id(lastId.incrementAndGet());
    }

    void add(Id id, Consumer<Event> receiver) {
        checkRunning();
        receivers.put(id, receiver);
        checkRunning(); // A concurrent stop may have missed the receiver.
    }

    void remove(Id id) {
        receivers.remove(id);
    }

    void checkRunning() {
        if (last.get() != null) {
            throw ending().toException(null);
        }
    }

    /** Says why the dispatcher has stopped. */
    Failure ending() {
        return last.get() == broken
                ? new Failure(ErrorCode.LIBRARY_FAULT, "library_fault: close this client: " + fault)
                : Failure.closed("client");
    }

    /** Ends all waits, and reports all locks as lost. */
    void close() {
        if (closer == null) {
            closer = Thread.currentThread();
        }
        last.compareAndSet(null, closed);
        reportShutdown();
    }

    private void run() {
        try {
            while (last.get() == null) {
                Native.dispatch(client, tickMillis, this);
                tickIfDue();
            }
        } catch (Throwable e) {
            // An event that was dropped may have been a loss. Closing the C client would free the
            // locks before their work has stopped, so they run out instead.
            fault = e;
            last.compareAndSet(null, broken);
        }
        while (!tryReportShutdown()) {
            Threads.pause();
        }
        closeExecutors();
    }

    /** Called by the shim. */
    private void deliver(long address, long receiver, long source, int kind, int code, long token,
            int shard, int partition) {
        event.address = address;
        event.receiver.value = receiver;
        event.source.value = source;
        event.kind = kind;
        event.code = code;
        event.token = token;
        event.shard = shard;
        event.partition = partition;
        Consumer<Event> consumer = receivers.get(event.receiver);
        if (consumer != null) {
            consumer.accept(event);
        }
        tickIfDue();
    }

    private void tickIfDue() {
        if (System.nanoTime() - lastTickNanos >= tickMillis * 1_000_000) {
            tick();
        }
    }

    private void tick() {
        lastTickNanos = System.nanoTime();
        Native.keepAlive(client, lifeMillis);
        callbacks.recover();
        interrupts.recover();
    }

    private boolean tryReportShutdown() {
        try {
            reportShutdown();
            return true;
        } catch (VirtualMachineError e) {
            return false;
        }
    }

    private void reportShutdown() {
        for (Consumer<Event> receiver : receivers.values()) {
            receiver.accept(last.get());
        }
    }

    private void closeExecutors() {
        callbacks.close();
        interrupts.close();
    }
}
