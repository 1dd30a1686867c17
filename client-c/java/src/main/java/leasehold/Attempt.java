package leasehold;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import leasehold.Tasks.Task;

/**
 * A request for a lock, from {@code leasehold_begin} until its handle is released. All that a grant
 * needs is allocated before the request is sent.
 */
final class Attempt {
    /** A platform thread first waits this long in C, which saves the hop through the dispatcher. */
    static final long DIRECT_WAIT_MILLIS = 10;

    private final LockRequest request;
    private final Dispatcher dispatcher;
    private final long startNanos;
    private final Id id;
    private final Lock lock;
    // The same moment, for a thread and for a future.
    private final CountDownLatch decided = new CountDownLatch(1);
    private final Signal onDecision;
    private final Task wakeUp = new Task(this::wake);
    private final boolean isForVirtualThread;
    /** Why the request has failed, or null. */
    private volatile Throwable failure;
    private boolean isGranted;

    private Attempt(LockRequest request, long startNanos, boolean isForVirtualThread) {
        this.request = request;
        this.dispatcher = request.client.dispatcher;
        this.startNanos = startNanos;
        this.isForVirtualThread = isForVirtualThread;
        id = dispatcher.newId();
        lock = new Lock(request.client, request.key, request.hasLockDelay(), () -> dispatcher.remove(id));
        onDecision = new Signal(dispatcher.callbacks);
    }

    /** Returns a lock that is held now. After an exception, nothing is held or queued. */
    static Lock acquire(LockRequest request, long startNanos) throws InterruptedException {
        while (true) {
            var attempt = new Attempt(request, startNanos, Thread.currentThread().isVirtual());
            boolean isHeld = false;
            try {
                attempt.send();
                attempt.awaitDecision();
                attempt.lock.noteUser();
                isHeld = attempt.takeGrant();
            } finally {
                if (!isHeld) {
                    attempt.lock.discard();
                }
            }
            if (isHeld) {
                return attempt.lock;
            }
        }
    }

    static CompletableFuture<Lock> acquireAsync(LockRequest request) {
        var future = new AsyncCall<Lock>();
        new Attempt(request, System.nanoTime(), false).sendFor(future);
        return future;
    }

    private void send() {
        dispatcher.add(id, this::receive);
        lock.handle = request.begin(startNanos, id);
    }

    private void sendFor(AsyncCall<Lock> future) {
        try {
            send();
            future.onCancel(lock::discard);
            onDecision.then(() -> complete(future));
        } catch (Throwable e) {
            lock.discard();
            throw e;
        }
    }

    private void awaitDecision() throws InterruptedException {
        if (isForVirtualThread || !readDecision(lock.handle, DIRECT_WAIT_MILLIS)) {
            decided.await();
        }
    }

    /** Returns false if the request still waits, or if another thread has read its failure. */
    private boolean readDecision(long handle, long timeoutMillis) {
        try {
            return Native.await(handle, request.encodedKey, timeoutMillis);
        } catch (RuntimeException | VirtualMachineError e) {
            failure = e;
            return true;
        }
    }

    /** Throws if the request has failed. Returns false if a pause has outlasted the grant. */
    private boolean takeGrant() {
        dispatcher.checkRunning();
        lock.token = Native.token(lock.handle);
        lock.floor = Native.floor(lock.handle);
        if (lock.token == 0 && failure != null) {
            throw Threads.rethrow(failure);
        }
        return lock.isValid();
    }

    /** Runs on an executor, which repeats it if the future runs out of heap. */
    private void complete(AsyncCall<Lock> future) {
        try {
            isGranted = isGranted || takeGrant();
            if (!isGranted && !future.isDone()) {
                lock.discard();
                new Attempt(request, startNanos, false).sendFor(future);
                return;
            }
        } catch (Throwable e) {
            failure = e;
            lock.discard();
            future.fail(e);
            return;
        }
        if (!isGranted || !future.deliver(lock)) {
            lock.discard();
        }
    }

    private void receive(Event event) {
        if (event.kind == Event.FAILED) {
            readDecision(event.source.value, 0);
        }
        lock.receive(event);
        boolean isAnswer = event.kind == Event.GRANTED || event.kind == Event.FAILED;
        if (isAnswer && wakingMayBlock()) {
            dispatcher.callbacks.submit(wakeUp);
        } else if (isAnswer || event.kind == Event.SHUTDOWN) {
            onDecision.fire();
            wake();
        }
    }

    /**
     * The JVM needs heap to wake a virtual thread, and may wait until it has some. For a request that
     * was allocated a moment ago, saving the hop through an executor is worth that risk.
     */
    private boolean wakingMayBlock() {
        return isForVirtualThread && System.nanoTime() - startNanos > DIRECT_WAIT_MILLIS * 1_000_000;
    }

    private void wake() {
        try {
            decided.countDown();
        } catch (VirtualMachineError e) {
            // A JVM may give up instead, so the thread may never take its grant.
            lock.end(ErrorCode.NO_RESOURCES);
            lock.discard();
        }
    }
}
