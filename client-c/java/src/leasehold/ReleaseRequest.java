package leasehold;

import java.time.Duration;

/**
 * Another client's request to release a lock. Nothing enforces it.
 *
 * @param label the label of the client that asks
 * @param reason why it asks
 * @param within how soon it wants the lock to be released
 */
public record ReleaseRequest(String label, String reason, Duration within) {}
