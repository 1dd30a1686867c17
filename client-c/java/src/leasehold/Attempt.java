package leasehold;

import java.lang.foreign.Arena;
import java.util.concurrent.CompletableFuture;

/** A request for a lock, from {@code leasehold_begin} until its handle is released. */
final class Attempt {
    /** A platform thread first waits this long in C, which saves the hop through the dispatcher. */
    private static final long DIRECT_WAIT_MILLIS = 10;

    private final Client client;
    private final LockRequest request;
    private final long startNanos;
    /** Null for a grant. */
    private final CompletableFuture<Failure> outcome = new CompletableFuture<>();
    private final CompletableFuture<Lock> acquired = new CompletableFuture<>();
    /** Created before the wait, because linking it would delay the first grant. */
    private final Runnable cleanUp = this::stopReceiving;
    private final long receiver;
    private final long handle;

    /** Sends a request without blocking. The caller must then call {@link #await}. */
    Attempt(LockRequest request, long startNanos) {
        this.client = request.client;
        this.request = request;
        this.startNanos = startNanos;
        receiver = client.dispatcher.add(this::receive);
        try (var arena = Arena.ofConfined()) {
            long wait = request.waitMillis;
            if (wait > 0) {
                wait = Math.max(1, wait - (System.nanoTime() - startNanos) / 1_000_000);
            }
            var options = request.encode(arena, receiver).memory();
            handle = Native.BEGIN.create(client.pool, request.key, wait, options);
        } catch (Throwable e) {
            stopReceiving();
            throw e;
        }
    }

    /** Returns a lock that is held now. After an exception, nothing is held or queued. */
    Lock await() throws InterruptedException {
        try {
            Failure failure = awaitOutcome();
            client.dispatcher.checkRunning();
            long token = Native.token(handle);
            if (token == 0 && failure != null) {
                throw failure.toException();
            }
            var lock = new Lock(client, handle, request.key, token, cleanUp);
            if (lock.isHeld()) {
                acquired.complete(lock);
                return lock;
            }
        } catch (Throwable e) {
            withdraw();
            throw e;
        }
        withdraw(); // The process was paused between the grant and now.
        return new Attempt(request, startNanos).await();
    }

    /** Leaves the queue, or releases a grant that came first. Does not block. */
    private void withdraw() {
        Native.RELEASE.attempt(handle, 0);
        stopReceiving();
    }

    private void stopReceiving() {
        client.dispatcher.remove(receiver);
    }

    private Failure awaitOutcome() throws InterruptedException {
        if (!Thread.currentThread().isVirtual()) {
            Failure failure = Native.AWAIT.attempt(handle, DIRECT_WAIT_MILLIS);
            // A bad handle means that the dispatcher has taken the failure.
            if (failure == null
                    || failure.code() != Failure.PENDING && failure.code() != Failure.BAD_HANDLE) {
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
}
