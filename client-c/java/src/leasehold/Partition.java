package leasehold;

import java.time.Duration;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * A partition that this worker owns until its work returns. Its {@linkplain #remaining remaining
 * time} is at most the grace period. The work need not catch the exception of {@link #check}.
 */
public final class Partition extends Hold {
    private final int number;

    Partition(Event grant, Runnable cleanUp) {
        super(grant.source(), grant.key(), grant.token(), cleanUp);
        number = grant.partition();
    }

    /** {@return the partition's number, from 0 on} */
    public int number() {
        return number;
    }

    /** {@return whether the work must end} {@link #remaining} is the time for a last checkpoint. */
    public boolean isStopping() {
        return wanted.isDone() || !isHeld();
    }

    /**
     * Waits until the work must end.
     *
     * @param timeout how long to wait
     * @return {@link #isStopping}
     * @throws InterruptedException if the thread is interrupted
     */
    public boolean awaitStopping(Duration timeout) throws InterruptedException {
        try {
            wanted.get(Arguments.millis("timeout", timeout), TimeUnit.MILLISECONDS);
            return true;
        } catch (TimeoutException | ExecutionException _) {
            return isStopping();
        }
    }
}
