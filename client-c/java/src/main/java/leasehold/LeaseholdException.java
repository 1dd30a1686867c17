package leasehold;

import java.util.Optional;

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
    private int code;
    /** Replaces the failure's text, or is null. */
    private String explanation;
    /** Whether the request took effect. */
    private final Applied applied;
    /** The key, or null. */
    private final String key;

    LeaseholdException(Failure failure, String key) {
        super(failure.text());
        this.key = key;
        code = failure.code();
        applied = failure.applied() < 0 ? Applied.UNKNOWN
                : failure.applied() == 0 ? Applied.NO : Applied.YES;
    }

    /** {@return the error code} {@link ErrorCode} has constants for the common ones. */
    public int code() {
        return code;
    }

    /** {@return the key, prefix or group that the failed call was about, if there is one} */
    public Optional<String> key() {
        return Optional.ofNullable(key);
    }

    /** {@return whether the request took effect} */
    public Applied applied() {
        return applied;
    }

    @Override
    public String getMessage() {
        String text = explanation == null ? super.getMessage() : explanation;
        return key == null ? text : text + " (key \"" + key + "\")";
    }

    /** Gives the reason to an exception that was created before its lock was lost. */
    void explainLoss(int reason) {
        code = reason;
        try {
            explanation = Failure.ofEnd(reason).text();
        } catch (VirtualMachineError e) {
            // The loss must be reported anyway.
        }
    }
}
