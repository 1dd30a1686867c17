package leasehold;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.function.LongFunction;
import java.util.function.LongUnaryOperator;
import java.util.function.Supplier;
import leasehold.Tasks.Task;

/**
 * A request other than one for a lock, from its {@code leasehold_begin_} function until its answer is
 * read. No thread works for it meanwhile. If its caller stops waiting, the request goes on.
 */
final class Call<T> {
    private final Dispatcher dispatcher;
    private final Id id;
    private final byte[] key;
    /** Copies a {@code leasehold_answer}, given its address. */
    private final LongFunction<T> read;
    private final CountDownLatch answered = new CountDownLatch(1);
    /** Runs on an executor, because waking a virtual thread can wait for heap. */
    private final Task wakeUp = new Task(answered::countDown);
    private final Signal onAnswer;
    private volatile long handle;
    // What the future gets. They are kept, because its completion is repeated if it runs out of heap.
    private boolean isSettled;
    private T result;
    private Throwable failure;

    /** The key is for messages. {@code read} is null if the request is only confirmed. */
    Call(Dispatcher dispatcher, byte[] key, LongFunction<T> read) {
        this.dispatcher = dispatcher;
        this.key = key;
        this.read = read;
        id = dispatcher.newId();
        onAnswer = new Signal(dispatcher.callbacks);
    }

    /** Sends the request. The function takes the receiver, and returns the call's handle. */
    Call<T> begin(LongUnaryOperator send) {
        try {
            dispatcher.add(id, event -> onAnswer.fire());
            handle = send.applyAsLong(id.value);
            return this;
        } catch (Throwable e) {
            dispatcher.remove(id);
            throw e;
        }
    }

    T await() throws InterruptedException {
        try {
            if (Thread.currentThread().isVirtual() || !isAnswered(Attempt.DIRECT_WAIT_MILLIS)) {
                onAnswer.then(wakeUp);
                answered.await();
            }
            return take();
        } finally {
            end();
        }
    }

    /** Returns the error code of a request that is only confirmed. Leaves the interrupt status as it is. */
    int awaitCode(long timeoutMillis) {
        try {
            onAnswer.then(wakeUp);
            Threads.awaitUninterruptibly(answered, TimeUnit.MILLISECONDS.toNanos(timeoutMillis));
            return code();
        } finally {
            end();
        }
    }

    /** Returns the error code of such a request after its event. */
    int code() {
        return Native.callCode(handle);
    }

    CompletableFuture<T> future() {
        var future = new AsyncCall<T>();
        future.onCancel(this::end);
        return complete(future, this::take);
    }

    /** Has an executor run {@code outcome} after the event, even if the future is cancelled. */
    CompletableFuture<T> complete(AsyncCall<T> future, Supplier<T> outcome) {
        onAnswer.then(() -> {
            settle(outcome);
            if (failure == null) {
                future.deliver(result);
            } else {
                future.fail(failure);
            }
        });
        return future;
    }

    private void settle(Supplier<T> outcome) {
        if (!isSettled) {
            isSettled = true;
            try {
                result = outcome.get();
            } catch (Throwable e) {
                failure = e;
            }
            end();
        }
    }

    /** Throws if the request has failed. */
    private boolean isAnswered(long timeoutMillis) {
        return Native.awaitCall(handle, key, timeoutMillis) != 0;
    }

    /** Excludes {@link #end}, which frees the answer. */
    private synchronized T take() {
        long answer = Native.awaitCall(handle, key, 0);
        if (answer == 0) {
            // The dispatcher has stopped, but the request may still take effect.
            Failure ending = dispatcher.ending();
            throw new Failure(ending.code(), ending.text(), -1).toException(null);
        }
        return read == null ? null : read.apply(answer);
    }

    private synchronized void end() {
        Native.endCall(handle);
        dispatcher.remove(id);
    }
}
