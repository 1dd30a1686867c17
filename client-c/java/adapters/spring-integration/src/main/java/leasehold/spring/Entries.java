package leasehold.spring;

import java.util.HashMap;
import java.util.Map;
import leasehold.Lock;

/** The keys that the calling thread has locked, and not yet unlocked. */
final class Entries {
    static final class Entry {
        final Lock hold;
        /** How many unlocks the thread owes. */
        int depth = 1;
        /** Whether {@code tryLock} has reported the loss, after which the thread may lock anew. */
        boolean isRevoked;

        Entry(Lock hold) {
            this.hold = hold;
        }
    }

    private final ThreadLocal<Map<String, Entry>> byKey = ThreadLocal.withInitial(HashMap::new);

    /** Returns null if the thread has not locked the key. */
    Entry get(String key) {
        return byKey.get().get(key);
    }

    void add(Lock hold) {
        byKey.get().put(hold.key(), new Entry(hold));
    }

    void remove(String key) {
        byKey.get().remove(key);
    }
}
