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
    /** {@return the value as text} Bytes that are not UTF-8 become replacement characters. */
    @Override
    public String value() {
        return Text.unpackText(value);
    }

    /** {@return a copy of the value's exact bytes} */
    public byte[] valueBytes() {
        return Text.unpackBytes(value);
    }
}
