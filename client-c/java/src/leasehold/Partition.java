package leasehold;

import java.time.Duration;

/** A partition that this worker owns until its work returns. Any thread may use it. */
public final class Partition {
    final Hold hold = new Hold();

    private final Event grant;

    Partition(Event grant) {
        this.grant = grant;
        hold.handle = grant.source();
    }

    /** {@return the partition's number, from 0 on} */
    public int number() {
        return grant.partition();
    }

    /** {@return the fencing token, which is higher for each new owner} Send it with every write. */
    public long token() {
        return grant.token();
    }

    /** {@return the key of the partition's lock} */
    public String key() {
        return grant.key();
    }

    /** {@return whether the work must end} {@link #remaining} is the time for a last checkpoint. */
    public boolean isStopping() {
        return hold.wanted.isDone() || hold.remainingNanos() == 0;
    }

    /**
     * Waits until the work must end.
     *
     * @param timeout how long to wait
     * @return {@link #isStopping}
     * @throws InterruptedException if the thread is interrupted
     */
    public boolean awaitStopping(Duration timeout) throws InterruptedException {
        hold.awaitWanted(timeout);
        return isStopping();
    }

    /**
     * Checks that this worker still owns the partition, without allocating.
     *
     * @throws LockLostException if it does not; the work need not catch this
     */
    public void check() {
        hold.check();
    }

    /** {@return how long this worker certainly owns the partition, at most the grace period} */
    public Duration remaining() {
        return Duration.ofNanos(hold.remainingNanos());
    }

    /** {@return {@link #remaining} in nanoseconds, without allocating} */
    public long remainingNanos() {
        return hold.remainingNanos();
    }

    /** Gives the partition up after interrupted work, so that its lock-delay follows. */
    public void abandon() {
        if (hold.close()) {
            Native.ABANDON.attempt(hold.handle);
        }
    }

    @Override
    public String toString() {
        return "Partition[key=" + key() + ", token=" + token() + "]";
    }
}
