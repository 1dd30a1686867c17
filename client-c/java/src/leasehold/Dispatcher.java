package leasehold;

import java.lang.foreign.Arena;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;

/**
 * Passes a client's events to their receivers, on one platform thread.
 *
 * <p>A receiver must not block or run user code. Nor may it take a lock that virtual threads take:
 * the next in line for that lock may be waiting for a carrier, and would delay every loss.
 */
final class Dispatcher {
    private final Map<Long, Consumer<Event>> receivers = new ConcurrentHashMap<>();
    private final AtomicLong lastId = new AtomicLong();
    private final AtomicReference<Failure> stopped = new AtomicReference<>();

    Dispatcher(long client) {
        var upcall = new Upcall(Struct.Layout.EVENT, this::deliver);
        Threads.daemons("leasehold-events").newThread(() -> run(client, upcall)).start();
    }

    /** Returns the receiver's id, which the C library takes as {@code user}. */
    long add(Consumer<Event> receiver) {
        checkRunning();
        long id = lastId.incrementAndGet();
        receivers.put(id, receiver);
        checkRunning(); // A concurrent stop may have missed the receiver.
        return id;
    }

    void remove(long id) {
        receivers.remove(id);
    }

    void checkRunning() {
        if (stopped.get() != null) {
            throw stopped.get().toException();
        }
    }

    /** Ends all waits, and reports all locks as lost. */
    void stop(Failure reason) {
        if (stopped.compareAndSet(null, reason)) {
            Event last = Event.shutdown(reason);
            receivers.values().forEach(receiver -> receiver.accept(last));
        }
    }

    private void run(long client, Upcall upcall) {
        try {
            warmUp();
            while (stopped.get() == null) {
                upcall.passTo(Native.DISPATCH, client, Native.FOREVER);
            }
        } catch (LeaseholdException e) {
            stop(new Failure(e.code(), e.getMessage()));
        } catch (RuntimeException | Error e) {
            // The event that was dropped may have been a loss.
            stop(new Failure(Failure.LIBRARY_FAULT, "library_fault: close this client: " + e));
        }
    }

    /** The JVM links code at its first use, which would add milliseconds to a standby's grant. */
    private static void warmUp() {
        try (var arena = Arena.ofConfined()) {
            Struct event = Struct.Layout.EVENT.allocate(arena);
            long address = event.memory().address();
            Event.read(Struct.Layout.EVENT.at(address).set("key", address).set("key_len", 1));
        }
        new Lock(null, 0, "", Native.token(0), null).isHeld();
    }

    private void deliver(Struct event) {
        var receiver = receivers.get(event.getLong("user"));
        if (receiver != null) {
            receiver.accept(Event.read(event));
        }
    }
}
