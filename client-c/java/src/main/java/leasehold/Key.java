package leasehold;

import java.util.List;

/**
 * The state of a key at one moment.
 *
 * @param key the key
 * @param holders at most 256 holders; an {@linkplain Hold#abandon abandoned} lock can stay among
 *     them for its lock-delay
 * @param waiters at most 256 waiters, the next in line first
 * @param holdersTotal the number of all holders
 * @param waitersTotal the number of all waiters; one client's exclusive requests queue inside that
 *     client, and only the first is known to the cluster
 * @param capacity the capacity of a semaphore, or 0 for a lock
 * @param delays the number of lost holds whose lock-delay is still running
 */
public record Key(String key, List<Claim> holders, List<Claim> waiters, int holdersTotal,
        int waitersTotal, int capacity, int delays) {}
