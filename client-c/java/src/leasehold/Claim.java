package leasehold;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;

/**
 * A holder or a waiter.
 *
 * @param label the label of its client
 * @param token its fencing token, or 0 for a waiter
 * @param value its value
 * @param shared whether it holds or wants a shared lock
 * @param permits how many permits of a semaphore it holds or wants
 * @param since the time of the grant, for display only; empty for a waiter
 * @param remaining the time until its lease may end; empty for a waiter
 */
public record Claim(String label, long token, String value, boolean shared, int permits,
        Optional<Instant> since, Optional<Duration> remaining) {
    static Claim read(Struct claim) {
        long since = claim.getLong("since_unix_ms");
        long remaining = claim.getLong("remaining_ms");
        return new Claim(claim.getString("label"), claim.getLong("token"), claim.getString("value"),
                claim.getInt("shared") != 0, claim.getInt("permits"),
                since == 0 ? Optional.empty() : Optional.of(Instant.ofEpochMilli(since)),
                remaining < 0 ? Optional.empty() : Optional.of(Duration.ofMillis(remaining)));
    }
}
