package leasehold;

/** An error of the C library. It becomes an exception on the thread that throws it. */
record Failure(int code, String text, int applied) {
    Failure(int code, String text) {
        this(code, text, 0);
    }

    static Failure of(int code) {
        return new Failure(code, Text.decode(Native.describe(code)));
    }

    /** Describes why a hold has ended, given an error code or {@link Hold#RELEASED}. */
    static Failure ofEnd(int reason) {
        return switch (reason) {
            case Hold.RELEASED ->
                    new Failure(ErrorCode.NOT_OWNER, "not_owner: the lock was released");
            case ErrorCode.SESSION_CLOSED ->
                    new Failure(reason, "session_closed: the client was closed");
            default -> of(reason);
        };
    }

    static Failure closed(String what) {
        return new Failure(ErrorCode.BAD_HANDLE, "bad_handle: the " + what + " was closed");
    }

    static boolean isLoss(int code) {
        return switch (code) {
            case ErrorCode.LEASE_DEAD, ErrorCode.NOT_OWNER, ErrorCode.HOLD_FORCED,
                    ErrorCode.EXPIRED, ErrorCode.SESSION_CLOSED, ErrorCode.GRACE_OVER -> true;
            default -> false;
        };
    }

    /** The key may be null. */
    RuntimeException toException(String key) {
        if (code / 100 == 2 || code == ErrorCode.BAD_ARGUMENT || code == ErrorCode.BAD_ADDRESS) {
            var cause = new LeaseholdException(this, key);
            return new IllegalArgumentException(cause.getMessage(), cause);
        }
        if (code / 100 == 4 || code == ErrorCode.LEASE_LOST) {
            return new UnavailableException(this, key);
        }
        if (isLoss(code)) {
            return new LockLostException(this, key);
        }
        return switch (code) {
            case ErrorCode.HELD, ErrorCode.ALREADY_HELD, ErrorCode.ALREADY_QUEUED,
                    ErrorCode.TIMED_OUT, ErrorCode.DELAYED -> new TimedOutException(this, key);
            case ErrorCode.CANCELLED, ErrorCode.BAD_HANDLE -> new ClosedException(this, key);
            default -> new LeaseholdException(this, key);
        };
    }
}
