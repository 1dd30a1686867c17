package leasehold;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;

/** Copies the keys of an answer. The shim adds the claims of each key, and then the key. */
final class Listing {
    private final List<Key> keys = new ArrayList<>();
    private final List<Claim> holders = new ArrayList<>();
    private final List<Claim> waiters = new ArrayList<>();

    private Listing() {}

    /** Takes the address of a {@code leasehold_answer}. */
    static List<Key> of(long answer) {
        var listing = new Listing();
        Native.readKeys(answer, listing);
        return List.copyOf(listing.keys);
    }

    private void addClaim(boolean holds, byte[] label, long token, byte[] value, boolean shared,
            int permits, long sinceMillis, long remainingMillis) {
        var since = Optional.of(sinceMillis).filter(it -> it != 0).map(Instant::ofEpochMilli);
        var remaining = Optional.of(remainingMillis).filter(it -> it >= 0).map(Duration::ofMillis);
        (holds ? holders : waiters).add(new Claim(
                Text.decode(label), token, Text.pack(value), shared, permits, since, remaining));
    }

    private void addKey(byte[] key, int holdersTotal, int waitersTotal, int capacity, int delays) {
        keys.add(new Key(Text.decode(key), List.copyOf(holders), List.copyOf(waiters), holdersTotal,
                waitersTotal, capacity, delays));
        holders.clear();
        waiters.clear();
    }
}
