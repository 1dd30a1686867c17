package leasehold;

/** The key stayed taken for as long as the request was willing to wait. */
public final class TimedOutException extends LeaseholdException {
    private static final long serialVersionUID = 1;

    TimedOutException(Failure failure, String key) {
        super(failure, key);
    }
}
