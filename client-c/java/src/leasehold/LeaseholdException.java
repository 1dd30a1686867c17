package leasehold;

/** A failed call. Subclasses distinguish the failures that programs usually handle. */
public class LeaseholdException extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** Whether a failed request took effect. */
    public enum Applied {
        /** The request took effect. */
        YES,
        /** The request had no effect. */
        NO,
        /** The request may have taken effect, or may still do so. */
        UNKNOWN
    }

    /** The error code. */
    private final int code;
    /** Whether the request took effect. */
    private final Applied applied;

    LeaseholdException(Failure failure) {
        super(failure.text());
        code = failure.code();
        applied = failure.applied() < 0 ? Applied.UNKNOWN
                : failure.applied() == 0 ? Applied.NO : Applied.YES;
    }

    /** {@return the error code, as listed in the manual} Codes never change their meaning. */
    public int code() {
        return code;
    }

    /** {@return whether the request took effect} */
    public Applied applied() {
        return applied;
    }
}
