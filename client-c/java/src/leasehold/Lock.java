package leasehold;

import static java.lang.foreign.ValueLayout.JAVA_SHORT;

import java.lang.foreign.Arena;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import java.util.stream.IntStream;

/**
 * A granted lock, permits of a semaphore, or the leadership of an election.
 *
 * <p>The client renews the lock until you close it, even if you drop every reference to it. A long
 * pause or outage can still take the lock away, so {@linkplain #check check} it before each step,
 * and send its {@linkplain #token fencing token} with every write.
 *
 * <p>Any thread may use and close a lock. Locks are not reentrant: a thread that asks for a key
 * that it already holds waits for itself.
 */
public final class Lock implements AutoCloseable {
    private final Attempt attempt;
    private final Hold hold;
    private final String key;
    private final long token;
    private final long floor;

    Lock(Attempt attempt, String key, long token, long floor) {
        this.attempt = attempt;
        this.hold = attempt.hold;
        this.key = key;
        this.token = token;
        this.floor = floor;
    }

    /** {@return the key} */
    public String key() {
        return key;
    }

    /**
     * {@return the fencing token, which rises with each grant of the key} The protected resource
     * must refuse a fencing token that is lower than the highest that it has seen.
     */
    public long token() {
        return token;
    }

    /** {@return the token floor} For a shared lock, a resource remembers this number instead. */
    public long floor() {
        return floor;
    }

    /** {@return whether the lock is still held} This reads the clock, and allocates nothing. */
    public boolean isHeld() {
        return hold.remainingNanos() > 0;
    }

    /**
     * Checks that the lock is still held, as cheaply as {@link #isHeld}.
     *
     * @throws LockLostException if the lock is lost or closed
     */
    public void check() {
        hold.check();
    }

    /** {@return how long the lock stays held without another renewal, or zero if it has ended} */
    public Duration remaining() {
        return Duration.ofNanos(hold.remainingNanos());
    }

    /** {@return {@link #remaining} in nanoseconds, without allocating} */
    public long remainingNanos() {
        return hold.remainingNanos();
    }

    /** {@return whether the lock is held, but its renewal is overdue or its end is decided} */
    public boolean isAtRisk() {
        return hold.isAtRisk && isHeld();
    }

    /**
     * Runs work on this thread, interrupts it if the lock is lost, and closes the lock afterwards.
     * If anything else interrupts the work, the lock is {@linkplain #abandon abandoned}.
     *
     * @param <X> the work's checked exception
     * @param work what to do under the lock
     * @throws LockLostException if the lock was lost; an exception of the work is then suppressed
     * @throws InterruptedException if the work was interrupted while the lock was held
     * @throws X if the work failed while the lock was held
     */
    public <X extends Exception> void run(Work<? super Lock, X> work)
            throws X, InterruptedException {
        try (Lock _ = interruptOnLoss()) {
            try {
                check();
                work.run(this);
            } catch (Exception e) {
                Failure reason = hold.endReason();
                if (reason != null || Hold.isInterruption(e)) {
                    abandon();
                }
                if (reason == null || reason == Hold.RELEASED || e instanceof LockLostException) {
                    throw e;
                }
                var lost = new LockLostException(reason);
                lost.addSuppressed(e);
                throw lost;
            }
        }
    }

    /**
     * Interrupts the calling thread if the lock is lost, but never after the lock is closed. If the
     * loss has interrupted this thread, closing the lock on it clears its interrupt status.
     *
     * @return this lock
     */
    public Lock interruptOnLoss() {
        hold.interruptOnLoss();
        return this;
    }

    /**
     * {@return a new future that completes with the reason when the lock is lost} It completes on a
     * platform thread, and is cancelled if you close the lock first.
     */
    public CompletableFuture<LockLostException> whenLost() {
        return notification(hold.ended, () -> new LockLostException(hold.ended.join()));
    }

    /**
     * {@return whether you should close a lock that you keep between uses} That is so once another
     * request waits for the key or a client asks for a release, and also if the lock has ended or
     * its key cannot be watched. The first call starts listening, and soon finds earlier waiters.
     * Requests that do not wait go unnoticed.
     */
    public boolean isWanted() {
        return hold.wanted.isDone() || Native.wanted(hold.handle);
    }

    /**
     * Waits until the lock {@linkplain #isWanted is wanted}.
     *
     * @param timeout how long to wait
     * @return false if the timeout passed first
     * @throws LockLostException if the lock is lost or closed
     * @throws LeaseholdException if the key cannot be watched
     * @throws InterruptedException if the thread is interrupted
     */
    public boolean awaitWanted(Duration timeout) throws InterruptedException {
        Native.wanted(hold.handle); // Starts listening.
        hold.awaitWanted(timeout);
        Failure failure = Native.AWAIT_WANTED.attempt(hold.handle, 0);
        check();
        if (failure != null && failure.code() != Failure.PENDING) {
            throw failure.toException();
        }
        return isWanted();
    }

    /**
     * {@return a new future that completes with this lock when {@link #isWanted} becomes true} It
     * completes on a platform thread, and is cancelled if you close the lock first.
     */
    public CompletableFuture<Lock> whenWanted() {
        Native.wanted(hold.handle); // Starts listening.
        return notification(hold.wanted, () -> this);
    }

    /**
     * Replaces the value that others see.
     *
     * @param value at most 4,096 bytes
     * @throws InterruptedException if the thread is interrupted; the value may still change
     */
    public void setValue(Bytes value) throws InterruptedException {
        byte[] bytes = value.array;
        check();
        attempt.client.send(Native.SET_VALUE, hold.handle, bytes, bytes.length, Native.FOREVER);
    }

    /**
     * {@return a future for {@link #setValue}} Calls that overlap may take effect in any order.
     * @param value at most 4,096 bytes
     */
    public CompletableFuture<Void> setValueAsync(Bytes value) {
        return AsyncCall.run(() -> setValue(value));
    }

    /**
     * {@return which of a semaphore's permits these are, from 0 on} A resource fences each slot.
     * @throws InterruptedException if the thread is interrupted
     */
    public List<Integer> slots() throws InterruptedException {
        check();
        return attempt.client.call(() -> {
            try (var arena = Arena.ofConfined()) {
                Struct grant = Struct.Layout.GRANT.allocate(arena);
                Native.GRANT_OF.call(hold.handle, 0, Native.FOREVER, grant.memory());
                var slots = grant.memory().asSlice(grant.offset("slots"));
                return IntStream.range(0, (int) grant.getLong("slots_len"))
                        .mapToObj(i -> (int) slots.getAtIndex(JAVA_SHORT, i)).toList();
            }
        });
    }

    /** {@return a future for {@link #slots}} */
    public CompletableFuture<List<Integer>> slotsAsync() {
        return AsyncCall.supply(this::slots);
    }

    /**
     * Closes the lock after interrupted work, which may still have requests in flight. The key
     * stays taken for its {@linkplain LockRequest#lockDelay lock-delay}. Does not block.
     */
    public void abandon() {
        if (hold.close()) {
            Native.ABANDON.attempt(hold.handle);
            attempt.free();
        }
    }

    /**
     * Releases the lock, even if the thread is interrupted. Further calls do nothing.
     *
     * <p>This waits up to 5 seconds for the cluster's confirmation, and then leaves the release to
     * the background. A virtual thread does not wait if 64 others of this client already do.
     *
     * @throws LockLostException if the lock had been lost, so that somebody else may have held it
     */
    @Override
    public void close() {
        if (hold.close()) {
            release();
        }
    }

    /** {@return a future for {@link #close}} The lock ends now, even if you cancel the future. */
    public CompletableFuture<Void> closeAsync() {
        return hold.close()
                ? AsyncCall.run(this::release) : CompletableFuture.completedFuture(null);
    }

    @Override
    public String toString() {
        return "Lock[key=" + key + ", token=" + token + "]";
    }

    /** Releases a lock that never reached the user. */
    void discard() {
        if (hold.close()) {
            attempt.withdraw();
        }
    }

    private void release() {
        Failure reason = hold.ended.join();
        if (reason != Hold.RELEASED) {
            Native.ABANDON.attempt(hold.handle);
            attempt.free();
            throw new LockLostException(reason);
        }
        Failure failure = attempt.client.release(hold.handle);
        attempt.free();
        // After other failures the C library keeps trying, and at worst the lease runs out.
        if (failure != null && failure.toException() instanceof LockLostException lost) {
            throw lost;
        }
    }

    private <T> CompletableFuture<T> notification(CompletableFuture<?> signal, Supplier<T> value) {
        var future = new CompletableFuture<T>();
        signal.thenRun(() -> {
            if (hold.ended.getNow(null) == Hold.RELEASED) {
                Thread.startVirtualThread(() -> future.cancel(false));
            } else {
                Threads.callBack(() -> future.complete(value.get()));
            }
        });
        return future;
    }
}
