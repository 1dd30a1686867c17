package leasehold;

import static java.lang.foreign.ValueLayout.ADDRESS;
import static java.lang.foreign.ValueLayout.JAVA_BYTE;
import static java.lang.foreign.ValueLayout.JAVA_INT;
import static java.lang.foreign.ValueLayout.JAVA_LONG;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.util.HashMap;
import java.util.Map;

/** A struct of {@code leasehold.h} in native memory, with access to its fields by name. */
@SuppressWarnings("restricted")
record Struct(Layout layout, MemorySegment memory) {
    record Field(long offset, long size) {}

    /** Each field has 8 bytes unless its size follows a colon. No struct has padding. */
    enum Layout {
        ERROR("code:4 applied:4 holder retry_ms reserved:16 text:216"),
        OPTIONS("size:4 shared:4 permits:4 limit:4 lock_delay_ms value value_len user patient "
                + "reentrant:4 release_requests:4 own_ttl_ms min_hold_ms"),
        EVENT("kind:4 code:4 source token user key key_len value value_len label label_len "
                + "cursor cursor_len shard:4 reserved:4 within_ms partition"),
        GRANT("token floor slots_len slots:2048"),
        CLAIM("token label label_len value value_len since_unix_ms remaining_ms shared:4 "
                + "permits:4 reserved:16"),
        KEY("key key_len holders holders_len waiters waiters_len holders_total:4 waiters_total:4 "
                + "limit:4 delays:4 age_ms last_token last_code:4 shard:4");

        final Map<String, Field> fields = new HashMap<>();
        final long size;

        Layout(String declaration) {
            long offset = 0;
            for (String member : declaration.split(" ")) {
                String[] parts = member.split(":");
                var field = new Field(offset, parts.length == 1 ? 8 : Long.parseLong(parts[1]));
                fields.put(parts[0], field);
                offset += field.size;
            }
            size = offset;
        }

        Struct allocate(Arena arena) {
            return new Struct(this, arena.allocate(size, Long.BYTES));
        }

        Struct at(long address) {
            return new Struct(this, MemorySegment.ofAddress(address).reinterpret(size));
        }
    }

    static Struct options(Arena arena, long user) {
        return Layout.OPTIONS.allocate(arena).set("size", Layout.OPTIONS.size).set("user", user);
    }

    long offset(String name) {
        return layout.fields.get(name).offset;
    }

    int getInt(String name) {
        return memory.get(JAVA_INT, offset(name));
    }

    long getLong(String name) {
        return memory.get(JAVA_LONG, offset(name));
    }

    /** Copies the bytes that a field points to. The next field has their length. */
    byte[] getBytes(String name) {
        long length = memory.get(JAVA_LONG, offset(name) + Long.BYTES);
        var bytes = memory.get(ADDRESS, offset(name));
        return length == 0 ? new byte[0] : bytes.reinterpret(length).toArray(JAVA_BYTE);
    }

    String getString(String name) {
        return new String(getBytes(name), UTF_8);
    }

    Struct set(String name, long value) {
        Field field = layout.fields.get(name);
        if (field.size == Integer.BYTES) {
            memory.set(JAVA_INT, field.offset, Math.toIntExact(value));
        } else {
            memory.set(JAVA_LONG, field.offset, value);
        }
        return this;
    }
}
