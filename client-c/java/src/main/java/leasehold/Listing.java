package leasehold;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.function.Function;

/** Copies the keys of an answer. The shim adds the claims of each key, and then the key. */
final class Listing {
    private final List<Key> keys = new ArrayList<>();
    private final List<Claim> holders = new ArrayList<>();
    private final List<Claim> waiters = new ArrayList<>();
    private final Repeated labels = new Repeated(Text::decode);
    private final Repeated values = new Repeated(Text::pack);

    /** Makes one string for a run of equal texts, which the shim passes as the same array. */
    private static final class Repeated {
        private final Function<byte[], String> convert;
        private byte[] lastBytes;
        private String lastText;

        Repeated(Function<byte[], String> convert) {
            this.convert = convert;
        }

        String of(byte[] bytes) {
            if (bytes != lastBytes) {
                lastText = convert.apply(bytes);
                lastBytes = bytes;
            }
            return lastText;
        }
    }

    private Listing() {}

    /** Takes the address of a {@code leasehold_answer}. */
    static List<Key> of(long answer) {
        var listing = new Listing();
        Native.readKeys(answer, listing);
        return List.copyOf(listing.keys);
    }

    private void addClaim(boolean holds, byte[] label, long token, byte[] value, boolean shared,
            int permits, long sinceMillis, long remainingMillis) {
        Optional<Instant> since =
                sinceMillis == 0 ? Optional.empty() : Optional.of(Instant.ofEpochMilli(sinceMillis));
        Optional<Duration> remaining =
                remainingMillis < 0 ? Optional.empty() : Optional.of(Duration.ofMillis(remainingMillis));
        (holds ? holders : waiters).add(
                new Claim(labels.of(label), token, values.of(value), shared, permits, since, remaining));
    }

    private void addKey(byte[] key, int holdersTotal, int waitersTotal, int capacity, int delays) {
        keys.add(new Key(Text.decode(key), List.copyOf(holders), List.copyOf(waiters), holdersTotal,
                waitersTotal, capacity, delays));
        holders.clear();
        waiters.clear();
    }
}
