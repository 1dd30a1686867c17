package leasehold;

/** The lock is no longer held, and somebody else may hold it. Stop the work. */
public final class LockLostException extends LeaseholdException {
    private static final long serialVersionUID = 1;

    LockLostException(Failure failure, String key) {
        super(failure, key);
    }
}
