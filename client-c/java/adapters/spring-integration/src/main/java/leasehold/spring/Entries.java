package leasehold.spring;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import leasehold.Lock;

/**
 * The keys that threads have locked, and not yet unlocked. A key has one thread at a time, even
 * after a loss, because no fencing token protects the memory that threads share.
 */
final class Entries {
    static final class Entry {
        final Thread thread = Thread.currentThread();
        final Lock hold;
        /** The lost entry inside which the thread has locked anew, or null. */
        final Entry outer;
        final CountDownLatch removed = new CountDownLatch(1);
        /** How many unlocks the thread owes. */
        int depth = 1;
        /** Whether {@code tryLock} has reported the loss, after which the thread may lock anew. */
        boolean isRevoked;

        Entry(Lock hold, Entry outer) {
            this.hold = hold;
            this.outer = outer;
        }
    }

    private final Map<String, Entry> innermost = new ConcurrentHashMap<>();

    /** Returns null if the calling thread has not locked the key. */
    Entry get(String key) {
        Entry entry = innermost.get(key);
        return entry != null && entry.thread == Thread.currentThread() ? entry : null;
    }

    /** Returns the key's entry, which is still another thread's if that one has not left. */
    Entry add(Lock hold) {
        return innermost.compute(hold.key(), (key, last) ->
                last == null || last.thread == Thread.currentThread() ? new Entry(hold, last) : last);
    }

    void remove(Entry entry) {
        innermost.compute(entry.hold.key(), (key, last) -> entry.outer);
        entry.removed.countDown();
    }
}
