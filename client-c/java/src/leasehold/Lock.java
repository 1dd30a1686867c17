package leasehold;

import static java.lang.foreign.ValueLayout.JAVA_SHORT;

import java.lang.foreign.Arena;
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
public final class Lock extends Hold implements AutoCloseable {
    private final Client client;
    private final long floor;

    Lock(Client client, long handle, String key, long token, Runnable cleanUp) {
        super(handle, key, token, cleanUp);
        this.client = client;
        this.floor = Native.floor(handle);
    }

    /** {@return the token floor} For a shared lock, a resource remembers this number instead. */
    public long floor() {
        return floor;
    }

    /**
     * Runs work on this thread, interrupts it if the lock is lost, and closes the lock afterwards.
     * If anything else interrupts the work, or it throws an {@link Error}, the lock is {@linkplain
     * #abandon abandoned}.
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
            } catch (Throwable e) {
                boolean wasLost = isLost();
                if (wasLost || wasCutShort(e)) {
                    abandon();
                }
                if (!wasLost || e instanceof Error || e instanceof LockLostException) {
                    throw e;
                }
                var lost = new LockLostException(ended.join());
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
        addWorker();
        return this;
    }

    /**
     * {@return a new future that completes with the reason when the lock is lost} It completes on a
     * platform thread, and is cancelled if you close the lock first.
     */
    public CompletableFuture<LockLostException> whenLost() {
        return notification(ended, () -> new LockLostException(ended.join()));
    }

    /**
     * {@return whether you should close a lock that you keep between uses} That is so once another
     * request waits for the key or a client asks for a release, and also if the lock has ended or
     * its key cannot be watched. The first call starts listening, and soon finds earlier waiters.
     * Requests that do not wait go unnoticed.
     */
    public boolean isWanted() {
        return wanted.isDone() || Native.wanted(handle);
    }

    /**
     * {@return a new future that completes with this lock when {@link #isWanted} becomes true} It
     * completes on a platform thread, and is cancelled if you close the lock first. The lock keeps
     * each future until then, so reuse one future if you wait in a loop.
     */
    public CompletableFuture<Lock> whenWanted() {
        Native.wanted(handle); // Starts listening.
        return notification(wanted, () -> this);
    }

    /**
     * {@return which of a semaphore's permits these are, from 0 on} A resource fences each slot.
     * @throws InterruptedException if the thread is interrupted
     */
    public List<Integer> slots() throws InterruptedException {
        check();
        return client.call(() -> {
            try (var arena = Arena.ofConfined()) {
                Struct grant = Struct.Layout.GRANT.allocate(arena);
                Native.GRANT_OF.call(handle, 0, Native.FOREVER, grant.memory());
                var slots = grant.memory().asSlice(grant.offset("slots"));
                return IntStream.range(0, (int) grant.getLong("slots_len"))
                        .mapToObj(i -> (int) slots.getAtIndex(JAVA_SHORT, i)).toList();
            }
        });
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
        if (markClosed()) {
            release();
        }
    }

    /** {@return a future for {@link #close}} The lock ends now, even if you cancel the future. */
    public CompletableFuture<Void> closeAsync() {
        return markClosed()
                ? AsyncCall.supply(this::release) : CompletableFuture.completedFuture(null);
    }

    /** Releases a lock that never reached the user. */
    void discard() {
        Native.RELEASE.attempt(handle, 0);
        cleanUp.run();
    }

    private Void release() {
        boolean wasLost = isLost();
        Failure failure = wasLost ? Native.ABANDON.attempt(handle) : client.release(handle);
        cleanUp.run();
        if (wasLost) {
            throw new LockLostException(ended.join());
        }
        // After other failures the C library keeps trying, and at worst the lease runs out.
        if (failure != null && failure.toException() instanceof LockLostException lost) {
            throw lost;
        }
        return null;
    }

    private <T> CompletableFuture<T> notification(CompletableFuture<?> signal, Supplier<T> value) {
        var future = new CompletableFuture<T>();
        signal.thenRun(() -> {
            if (ended.getNow(null) == RELEASED) {
                Thread.startVirtualThread(() -> future.cancel(false));
            } else {
                Threads.callBack(() -> future.complete(value.get()));
            }
        });
        return future;
    }
}
