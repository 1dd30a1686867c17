package leasehold;

import java.util.Optional;

/**
 * An event from {@link Client#watch}. Components that do not apply to its kind are 0 or empty.
 *
 * @param kind what happened
 * @param key the key of the hold
 * @param token the fencing token of the hold
 * @param value the value of the hold
 * @param label the label of the holder's client
 * @param shard the key's shard; to keep a table of holders, store it with each entry
 * @param code the {@linkplain ErrorCode error code} that says why a hold ended, or 0 if it was released
 * @param cursor where a later watch can continue; if it is empty, keep the previous cursor
 */
public record Change(Kind kind, String key, long token, String value, String label, int shard,
        int code, Optional<String> cursor) {
    /** What happened. */
    public enum Kind {
        /** The key is held, or its hold has a new value. */
        HELD,
        /** The hold has ended. */
        ENDED,
        /** Forget the shard's holders. Its current holders follow as {@link #HELD}. */
        RESET,
        /** All current holders of the shard have been reported. Its changes follow. */
        COMPLETE,
        /** Changes may be late from here on. */
        STALE,
        /** The watch has caught up again. */
        FRESH
    }

    /** {@return the value as text} Bytes that are not UTF-8 become replacement characters. */
    @Override
    public String value() {
        return Text.unpackText(value);
    }

    /** {@return a copy of the value's exact bytes} */
    public byte[] valueBytes() {
        return Text.unpackBytes(value);
    }

    /** Returns null for an event that only a newer C library knows. */
    static Change of(Event event) {
        Kind kind = switch (event.kind) {
            case Event.HELD -> Kind.HELD;
            case Event.ENDED -> Kind.ENDED;
            case Event.RESET -> Kind.RESET;
            case Event.COMPLETE -> Kind.COMPLETE;
            case Event.STALE -> Kind.STALE;
            case Event.FRESH -> Kind.FRESH;
            default -> null;
        };
        if (kind == null) {
            return null;
        }
        String cursor = event.cursor();
        return new Change(kind, event.key(), event.token, event.value(), event.label(), event.shard,
                event.code, cursor.isEmpty() ? Optional.empty() : Optional.of(cursor));
    }
}
