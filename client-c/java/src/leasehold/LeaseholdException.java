package leasehold;

import java.time.Duration;
import java.util.Optional;
import java.util.OptionalLong;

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
    /** The holder's fencing token, or 0. */
    private final long holder;
    /** The suggested pause, or -1. */
    private final long retryMillis;

    LeaseholdException(Failure failure) {
        super(failure.text());
        code = failure.code();
        applied = failure.applied() < 0 ? Applied.UNKNOWN
                : failure.applied() == 0 ? Applied.NO : Applied.YES;
        holder = failure.holder();
        retryMillis = failure.retryMillis();
    }

    /** {@return the error code, as listed in the manual} Codes never change their meaning. */
    public int code() {
        return code;
    }

    /** {@return whether the request took effect} */
    public Applied applied() {
        return applied;
    }

    /** {@return the fencing token of the key's current holder, if it is known} */
    public OptionalLong holder() {
        return holder == 0 ? OptionalLong.empty() : OptionalLong.of(holder);
    }

    /** {@return how long to pause before repeating the call, if repeating it can help} */
    public Optional<Duration> retryAfter() {
        return retryMillis < 0 ? Optional.empty() : Optional.of(Duration.ofMillis(retryMillis));
    }
}
