package leasehold;

import static java.lang.foreign.ValueLayout.JAVA_INT;

import java.lang.foreign.Arena;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/** A request for a lock under one session, from {@code leasehold_begin} until it is freed. */
final class Attempt {
    /** A platform thread first waits this long in C, which saves the hop through the dispatcher. */
    private static final long DIRECT_WAIT_MILLIS = 10;
    private static final long POSITION_MILLIS = 1000;
    /** A grant in transit has no position either. Further round trips let it arrive. */
    private static final int POSITION_READS = 3;
    private static final Failure STUCK = new Failure(Failure.NOT_QUEUED, "needs another session");

    final Client client;
    final Hold hold = new Hold();

    private final LockRequest request;
    private final long startNanos;
    /** Null for a grant. */
    private final CompletableFuture<Failure> outcome = new CompletableFuture<>();
    private final CompletableFuture<Lock> acquired = new CompletableFuture<>();
    private Sessions.Loan loan;
    private long receiver;

    private Attempt(LockRequest request, long startNanos) {
        this.client = request.client;
        this.request = request;
        this.startNanos = startNanos;
    }

    /** Sends a request without blocking. The caller must then call {@link #await}. */
    static Attempt begin(LockRequest request) {
        return new Attempt(request, System.nanoTime()).send(null);
    }

    /** Returns a lock that is held now. After an exception, nothing is held or queued. */
    Lock await() throws InterruptedException {
        for (Attempt attempt = this; ; attempt = attempt.retry()) {
            try {
                if (attempt.awaitGrant()) {
                    return attempt.acquired.join();
                }
            } catch (Throwable e) {
                attempt.withdraw();
                throw e;
            }
        }
    }

    /** Leaves the queue, or releases a grant that came first. Does not block. */
    void withdraw() {
        outcome.cancel(false);
        Native.RELEASE.attempt(hold.handle, 0);
        free();
    }

    /** Cleans up after the handle was released. */
    void free() {
        client.dispatcher.remove(receiver);
        if (loan != null) {
            client.sessions.giveBack(loan);
        }
    }

    private Attempt send(Sessions.Loan stuck) {
        try (var arena = Arena.ofConfined()) {
            receiver = client.dispatcher.add(this::receive);
            loan = stuck == null
                    ? client.sessions.borrow(request.key, request.isExclusive(), this::offer)
                    : client.sessions.accept(stuck, this::offer);
            long wait = request.options.waitMillis;
            if (wait > 0) {
                wait = Math.max(1, wait - (System.nanoTime() - startNanos) / 1_000_000);
            }
            var options = request.encode(arena, receiver).memory();
            hold.handle = Native.BEGIN.create(loan.session, request.key, wait, options);
            return this;
        } catch (Throwable e) {
            withdraw();
            throw e;
        }
    }

    private Attempt retry() {
        var next = new Attempt(request, startNanos);
        if (outcome.getNow(null) != STUCK) {
            withdraw();
            return next.send(null);
        }
        Native.RELEASE.attempt(hold.handle, 0);
        client.dispatcher.remove(receiver);
        return next.send(loan);
    }

    /** Returns false if the request must be repeated. */
    private boolean awaitGrant() throws InterruptedException {
        Failure failure = awaitOutcome();
        client.dispatcher.checkRunning();
        long token = Native.token(hold.handle);
        if (token == 0 && failure == STUCK) {
            return false;
        }
        if (token == 0 && failure != null) {
            throw failure.toException();
        }
        var lock = new Lock(this, request.key, token, Native.floor(hold.handle));
        if (!lock.isHeld()) {
            return false; // The process was paused between the grant and now.
        }
        client.sessions.granted(loan);
        return acquired.complete(lock);
    }

    private Failure awaitOutcome() throws InterruptedException {
        if (!Thread.currentThread().isVirtual()) {
            Failure failure = Native.AWAIT.attempt(hold.handle, DIRECT_WAIT_MILLIS);
            // A bad handle means that the dispatcher has taken the failure.
            if (failure == null
                    || failure.code() != Failure.PENDING && failure.code() != Failure.BAD_HANDLE) {
                outcome.complete(failure);
                return failure;
            }
        }
        return Threads.await(outcome);
    }

    private void receive(Event event) {
        hold.receive(event);
        switch (event.kind()) {
            case Event.GRANTED, Event.FAILED, Event.SHUTDOWN -> outcome.complete(event.failure());
            case Event.AT_RISK -> callBack(request.options.onRisk);
            case Event.RELEASE_REQUESTED -> {
                var asked = new ReleaseRequest(event.label(), event.value().toString(),
                        Duration.ofMillis(event.withinMillis()));
                callBack(lock -> request.options.onReleaseRequest.accept(lock, asked));
            }
            default -> {}
        }
    }

    private void callBack(Consumer<? super Lock> callback) {
        if (callback != null) {
            acquired.thenAccept(lock -> Threads.callBack(() -> callback.accept(lock)));
        }
    }

    /** Moves to the offered session, unless that would give up a place in the cluster's queue. */
    private void offer(Sessions.Loan offer) {
        client.probes.execute(() -> {
            if (!(isUnsent() && outcome.complete(STUCK))) {
                client.sessions.decline(offer);
            }
        });
    }

    private boolean isUnsent() {
        try (var arena = Arena.ofConfined()) {
            var unused = arena.allocate(JAVA_INT);
            int misses = 0;
            while (misses < POSITION_READS && !outcome.isDone()) {
                var failure = Native.POSITION.attempt(hold.handle, POSITION_MILLIS, unused, unused);
                switch (failure == null ? 0 : failure.code()) {
                    case Failure.NOT_QUEUED, Failure.BAD_HANDLE -> misses++;
                    case Failure.DEADLINE -> misses = 0;
                    default -> {
                        return false;
                    }
                }
            }
            return misses == POSITION_READS;
        }
    }
}
