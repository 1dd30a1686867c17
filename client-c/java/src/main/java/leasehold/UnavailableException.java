package leasehold;

/** The cluster cannot be reached, or could not answer. Try again later. */
public final class UnavailableException extends LeaseholdException {
    private static final long serialVersionUID = 1;

    UnavailableException(Failure failure, String key) {
        super(failure, key);
    }
}
