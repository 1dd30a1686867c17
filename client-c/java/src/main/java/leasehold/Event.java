package leasehold;

import java.util.HexFormat;

/**
 * The {@code leasehold_event} that is being delivered. The dispatcher reuses the object, so a
 * receiver must not keep it. Only its texts need heap.
 */
final class Event {
    static final int GRANTED = 1, FAILED = 2, AT_RISK = 3, SAFE = 4, LOST = 5,
            RELEASE_REQUESTED = 6, PARTITION = 7, LEFT = 8, WANTED = 9, LEADER = 10, NO_LEADER = 11,
            LEADER_UNKNOWN = 12, RESET = 20, COMPLETE = 21, HELD = 22, ENDED = 23, STALE = 24,
            FRESH = 25, WATCH_FAILED = 30;

    /**
     * Not from C, and without texts: the client is closed or broken. It can come more than once,
     * and on any thread.
     */
    static final int SHUTDOWN = -1;

    final Id receiver = new Id(0);
    final Id source = new Id(0);
    long address;
    int kind;
    int code;
    long token;
    int shard;
    int partition;

    Event(int kind, int code) {
        this.kind = kind;
        this.code = code;
    }

    String key() {
        return Text.decode(Native.eventKey(address));
    }

    /** Returns the value, {@linkplain Text#pack packed}. */
    String value() {
        return Text.pack(Native.eventValue(address));
    }

    String label() {
        return Text.decode(Native.eventLabel(address));
    }

    String cursor() {
        return HexFormat.of().formatHex(Native.eventCursor(address));
    }
}
