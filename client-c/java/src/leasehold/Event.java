package leasehold;

import java.util.HexFormat;

/** A copy of a {@code leasehold_event}. Its failure is null if the event has no error code. */
record Event(int kind, Failure failure, long source, long token, String key, String value,
        String label, String cursor, int shard, int partition) {
    static final int GRANTED = 1, FAILED = 2, LOST = 5, RELEASE_REQUESTED = 6, PARTITION = 7,
            LEFT = 8, WANTED = 9, LEADER = 10, NO_LEADER = 11, LEADER_UNKNOWN = 12, RESET = 20,
            COMPLETE = 21, HELD = 22, ENDED = 23, STALE = 24, FRESH = 25, WATCH_FAILED = 30;

    /** Not from C: the client is closed or broken, and no further events follow. */
    static final int SHUTDOWN = -1;

    static Event shutdown(Failure reason) {
        return new Event(SHUTDOWN, reason, 0, 0, "", "", "", "", 0, 0);
    }

    static Event read(Struct event) {
        int kind = event.getInt("kind");
        int code = event.getInt("code");
        long source = event.getLong("source");
        Failure failure = code == 0 ? null : switch (kind) {
            case FAILED -> Native.AWAIT.attempt(source, 0);
            case LEFT -> new Failure(code, event.getString("value"));
            default -> Failure.of(code);
        };
        return new Event(kind, failure, source, event.getLong("token"), event.getString("key"),
                event.getString("value"), event.getString("label"),
                HexFormat.of().formatHex(event.getBytes("cursor")), event.getInt("shard"),
                (int) event.getLong("partition"));
    }
}
