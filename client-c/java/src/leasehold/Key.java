package leasehold;

import java.util.List;
import java.util.stream.IntStream;

/**
 * The state of a key at one moment.
 *
 * @param key the key
 * @param holders at most 256 holders
 * @param waiters at most 256 waiters, the next in line first
 * @param holdersTotal the number of all holders
 * @param waitersTotal the number of all waiters; one client's exclusive requests queue inside that
 *     client, and only the first is known to the cluster
 * @param capacity the capacity of a semaphore, or 0 for a lock
 * @param delays the number of lost holds whose lock-delay is still running
 */
public record Key(String key, List<Claim> holders, List<Claim> waiters, int holdersTotal,
        int waitersTotal, int capacity, int delays) {
    static Key read(Struct key) {
        return new Key(key.getString("key"), claims(key, "holders"), claims(key, "waiters"),
                key.getInt("holders_total"), key.getInt("waiters_total"), key.getInt("limit"),
                key.getInt("delays"));
    }

    private static List<Claim> claims(Struct key, String field) {
        var layout = Struct.Layout.CLAIM;
        return IntStream.range(0, (int) key.getLong(field + "_len"))
                .mapToObj(i -> Claim.read(layout.at(key.getLong(field) + i * layout.size)))
                .toList();
    }
}
