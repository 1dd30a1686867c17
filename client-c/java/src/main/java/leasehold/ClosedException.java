package leasehold;

/** The client or the watch was closed. */
public final class ClosedException extends LeaseholdException {
    private static final long serialVersionUID = 1;

    ClosedException(Failure failure, String key) {
        super(failure, key);
    }
}
