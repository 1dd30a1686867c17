package leasehold;

import java.time.Duration;
import java.util.HexFormat;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedTransferQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import leasehold.Tasks.Task;

/**
 * A subscription from {@link Client#watch} or {@link Client#observe}, which outlasts outages. If
 * you fall behind, it pauses, and resumes when you catch up. Any thread may read or close it.
 *
 * <p>While the heap is full, a watch pauses too. It then repeats any items since the last cursor.
 *
 * @param <T> the type of its items
 */
public final class Watch<T> implements AutoCloseable {
    static final int BACKLOG = 1000;

    /** Starts the C library's watch, and returns its handle. */
    interface Source {
        long start(byte[] cursor, long receiver);
    }

    /** An item, with a cursor if the watch paused after it; or else the reason for the end. */
    private record Entry<T>(T item, String resumeAt, Failure failure) {}

    final AtomicInteger backlog = new AtomicInteger();

    private final BlockingQueue<Entry<T>> entries = new LinkedTransferQueue<>();
    private final Dispatcher dispatcher;
    private final Function<Event, T> decoder;
    private final Source source;
    private final String key;
    private final Id receiver;
    private final Task resumption = new Task(this::resume);
    /** Keeps that task from being submitted twice. */
    private final AtomicInteger resumptions = new AtomicInteger();
    /** The last cursor among the entries. */
    private volatile String lastCursor;
    private long handle;
    private volatile boolean isClosed;

    Watch(Dispatcher dispatcher, String key, String cursor, Function<Event, T> decoder,
            Source source) {
        this.dispatcher = dispatcher;
        this.key = key;
        this.lastCursor = cursor;
        this.decoder = decoder;
        this.source = source;
        receiver = dispatcher.newId();
        try {
            dispatcher.add(receiver, this::receive);
            start();
        } catch (Throwable e) {
            dispatcher.remove(receiver);
            throw e;
        }
    }

    /**
     * {@return the next item, after waiting as long as it takes}
     * @throws ClosedException if the watch or its client is closed
     * @throws InterruptedException if the thread is interrupted, which loses no item
     */
    public T take() throws InterruptedException {
        return unwrap(entries.take());
    }

    /**
     * {@return the next item, or nothing if the timeout passes first}
     * @param timeout how long to wait
     * @throws ClosedException if the watch or its client is closed
     * @throws InterruptedException if the thread is interrupted, which loses no item
     */
    public Optional<T> poll(Duration timeout) throws InterruptedException {
        long millis = Arguments.millis("timeout", timeout);
        return Optional.ofNullable(entries.poll(millis, TimeUnit.MILLISECONDS)).map(this::unwrap);
    }

    /** Ends the watch, and wakes the threads that wait for it. Does not block. */
    @Override
    public synchronized void close() {
        if (!isClosed) {
            isClosed = true;
            dispatcher.remove(receiver);
            Native.endWatch(handle);
            fail(Failure.closed("watch"));
        }
    }

    static Leadership leadership(Event event) {
        return switch (event.kind) {
            case Event.LEADER -> new Leadership.Leader(event.value(), event.token, event.label());
            case Event.NO_LEADER -> new Leadership.Vacant();
            case Event.LEADER_UNKNOWN -> new Leadership.Unknown();
            default -> null;
        };
    }

    private synchronized void start() {
        if (!isClosed) {
            Native.endWatch(handle);
            handle = source.start(HexFormat.of().parseHex(lastCursor), receiver.value);
        }
    }

    private void scheduleResumption() {
        if (resumptions.getAndIncrement() == 0) {
            dispatcher.callbacks.submit(resumption);
        }
    }

    private void resume() {
        do {
            try {
                start();
            } catch (LeaseholdException e) {
                fail(Failure.of(e.code()));
            }
        } while (resumptions.decrementAndGet() > 0);
    }

    private void fail(Failure failure) {
        entries.add(new Entry<>(null, null, failure));
    }

    private void receive(Event event) {
        if (event.kind == Event.SHUTDOWN) {
            fail(Failure.of(event.code));
            return;
        }
        try {
            enqueue(event);
        } catch (VirtualMachineError e) {
            // Waiting here for heap would hold up the events of locks.
            Native.endWatch(event.source.value);
            scheduleResumption();
        }
    }

    private void enqueue(Event event) {
        T item = decoder.apply(event);
        if (item != null) {
            String reached = event.cursor();
            // An election needs no cursor, because it resumes with the current leader.
            boolean canResume = !reached.isEmpty() || item instanceof Leadership;
            boolean pauses = backlog.get() + 1 >= BACKLOG && canResume;
            entries.add(new Entry<>(item, pauses ? reached : null, null));
            backlog.incrementAndGet();
            if (!reached.isEmpty()) {
                lastCursor = reached;
            }
            if (pauses) {
                Native.endWatch(event.source.value);
            }
        } else if (event.kind == Event.WATCH_FAILED) {
            fail(Failure.of(event.code));
        }
    }

    private T unwrap(Entry<T> entry) {
        if (entry.failure != null || isClosed) {
            entries.add(entry); // Wakes the next reader too.
            if (isClosed) {
                throw Failure.closed("watch").toException(key);
            }
            dispatcher.checkRunning();
            throw entry.failure.toException(key);
        }
        dispatcher.checkRunning();
        backlog.decrementAndGet();
        if (entry.resumeAt != null) {
            lastCursor = entry.resumeAt;
            scheduleResumption();
        }
        return entry.item;
    }
}
