package leasehold;

import static java.lang.foreign.ValueLayout.JAVA_INT;

import java.lang.foreign.Arena;
import java.util.concurrent.CompletableFuture;

/** A request for a lock under one session, from {@code leasehold_begin} until it is freed. */
final class Attempt {
    /** A platform thread first waits this long in C, which saves the hop through the dispatcher. */
    private static final long DIRECT_WAIT_MILLIS = 10;
    private static final long POSITION_MILLIS = 1000;
    /** A grant in transit has no position either. Further round trips let it arrive. */
    private static final int POSITION_READS = 3;
    private static final Failure STUCK = new Failure(Failure.NOT_QUEUED, "needs another session");

    private final Client client;
    private final LockRequest request;
    private final long startNanos;
    /** Null for a grant. */
    private final CompletableFuture<Failure> outcome = new CompletableFuture<>();
    private final CompletableFuture<Lock> acquired = new CompletableFuture<>();
    /** Created before the wait, because linking it would delay the first grant. */
    private final Runnable cleanUp = this::free;
    private final long receiver;
    private Sessions.Loan loan;
    private volatile long handle;

    /** Sends a request without blocking. The caller must then call {@link #await}. */
    Attempt(LockRequest request) {
        this(request, System.nanoTime(), null);
    }

    private Attempt(LockRequest request, long startNanos, Sessions.Loan stuck) {
        this.client = request.client;
        this.request = request;
        this.startNanos = startNanos;
        receiver = client.dispatcher.add(this::receive);
        try (var arena = Arena.ofConfined()) {
            loan = stuck == null
                    ? client.sessions.borrow(request.key, request.isExclusive(), this::offer)
                    : client.sessions.accept(stuck, this::offer);
            long wait = request.waitMillis;
            if (wait > 0) {
                wait = Math.max(1, wait - (System.nanoTime() - startNanos) / 1_000_000);
            }
            var options = request.encode(arena, receiver).memory();
            handle = Native.BEGIN.create(loan.session, request.key, wait, options);
        } catch (Throwable e) {
            withdraw();
            throw e;
        }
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
    private void withdraw() {
        outcome.cancel(false);
        Native.RELEASE.attempt(handle, 0);
        free();
    }

    /** Cleans up after the handle was released. */
    private void free() {
        client.dispatcher.remove(receiver);
        if (loan != null) {
            client.sessions.giveBack(loan);
        }
    }

    private Attempt retry() {
        Sessions.Loan stuck = null;
        if (outcome.getNow(null) == STUCK) {
            stuck = loan;
            loan = null; // The next attempt exchanges it for the offered session.
        }
        withdraw();
        return new Attempt(request, startNanos, stuck);
    }

    /** Returns false if the request must be repeated. */
    private boolean awaitGrant() throws InterruptedException {
        Failure failure = awaitOutcome();
        client.dispatcher.checkRunning();
        long token = Native.token(handle);
        if (token == 0 && failure == STUCK) {
            return false;
        }
        if (token == 0 && failure != null) {
            throw failure.toException();
        }
        var lock = new Lock(client, handle, request.key, token, cleanUp);
        if (!lock.isHeld()) {
            return false; // The process was paused between the grant and now.
        }
        client.sessions.granted(loan);
        return acquired.complete(lock);
    }

    private Failure awaitOutcome() throws InterruptedException {
        if (!Thread.currentThread().isVirtual()) {
            Failure failure = Native.AWAIT.attempt(handle, DIRECT_WAIT_MILLIS);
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
        int kind = event.kind();
        if (kind == Event.GRANTED || kind == Event.FAILED || kind == Event.SHUTDOWN) {
            outcome.complete(event.failure());
        }
        if (kind != Event.GRANTED) {
            acquired.thenAccept(lock -> lock.receive(event));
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
                var failure = Native.POSITION.attempt(handle, POSITION_MILLIS, unused, unused);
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
