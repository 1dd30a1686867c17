package leasehold;

/**
 * Work that runs while a lock or a partition is held, and is interrupted if that is lost.
 *
 * @param <T> {@link Lock} or {@link Partition}
 * @param <X> the checked exception that the work may throw
 */
@FunctionalInterface
public interface Work<T, X extends Exception> {
    /**
     * Does the work.
     *
     * @param held the lock or partition
     * @throws X if the work fails
     * @throws InterruptedException if the work is interrupted
     */
    void run(T held) throws X, InterruptedException;
}
