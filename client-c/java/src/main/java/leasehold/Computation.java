package leasehold;

/**
 * {@link Work} that has a result, for {@link Lock#call}.
 *
 * @param <R> the type of the result
 * @param <X> the checked exception that the work may throw
 */
@FunctionalInterface
public interface Computation<R, X extends Exception> {
    /**
     * Does the work.
     *
     * @param lock the lock
     * @return the result
     * @throws X if the work fails
     * @throws InterruptedException if the work is interrupted
     */
    R compute(Lock lock) throws X, InterruptedException;
}
