package leasehold;

/** An error of the C library. It becomes an exception on the thread that throws it. */
record Failure(int code, String text, int applied) {
    static final int LEASE_DEAD = 300, HELD = 306, ALREADY_HELD = 307, ALREADY_QUEUED = 308,
            NOT_OWNER = 309, LEASE_LOST = 313, CANCELLED = 316, TIMED_OUT = 317,
            HOLD_FORCED = 320, DELAYED = 326, BUSY = 402, BAD_ARGUMENT = 600,
            BAD_ADDRESS = 601, BAD_HANDLE = 602, PENDING = 605, LIBRARY_FAULT = 608, EXPIRED = 610,
            SESSION_CLOSED = 611, GRACE_OVER = 613;

    Failure(int code, String text) {
        this(code, text, 0);
    }

    static Failure of(int code) {
        return new Failure(code, Native.strerror(code));
    }

    static Failure closed(String what) {
        return new Failure(BAD_HANDLE, "bad_handle: the " + what + " was closed");
    }

    RuntimeException toException() {
        if (code / 100 == 2 || code == BAD_ARGUMENT || code == BAD_ADDRESS) {
            return new IllegalArgumentException(text, new LeaseholdException(this));
        }
        if (code / 100 == 4 || code == LEASE_LOST) {
            return new UnavailableException(this);
        }
        return switch (code) {
            case HELD, ALREADY_HELD, ALREADY_QUEUED, TIMED_OUT, DELAYED ->
                    new TimedOutException(this);
            case LEASE_DEAD, NOT_OWNER, HOLD_FORCED, EXPIRED, SESSION_CLOSED, GRACE_OVER ->
                    new LockLostException(this);
            case CANCELLED, BAD_HANDLE -> new ClosedException(this);
            default -> new LeaseholdException(this);
        };
    }
}
