package leasehold;

import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/**
 * A partition that this worker owns until its work returns. Its {@linkplain #remaining remaining
 * time} is at most the grace period. The work need not catch the exception of {@link #check}.
 */
public final class Partition extends Hold {
    private final int number;
    private final CountDownLatch stopping = new CountDownLatch(1);

    Partition(Dispatcher dispatcher, Event grant, Runnable cleanUp) {
        super(dispatcher, grant.key(), cleanUp);
        handle = grant.source.value;
        token = grant.token;
        number = grant.partition;
    }

    /** {@return the partition's number, from 0 on} */
    public int number() {
        return number;
    }

    /** {@return whether the work must end} {@link #remaining} is the time for a last checkpoint. */
    public boolean isStopping() {
        return stopping.getCount() == 0 || !isHeld();
    }

    /**
     * Waits until the work must end.
     *
     * @param timeout how long to wait
     * @return {@link #isStopping}
     * @throws InterruptedException if the thread is interrupted
     */
    public boolean awaitStopping(Duration timeout) throws InterruptedException {
        long millis = Arguments.millis("timeout", timeout);
        // Work that is asked to stop hears that first, even if it is interrupted too.
        return stopping.getCount() == 0 || stopping.await(millis, TimeUnit.MILLISECONDS)
                || isStopping();
    }

    @Override
    void onWanted() {
        stopping.countDown();
    }
}
