package leasehold.spring;

import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import leasehold.LeaseholdException;
import leasehold.Lock;
import leasehold.LockLostException;
import leasehold.LockRequest;
import leasehold.spring.Entries.Entry;
import org.springframework.dao.CannotAcquireLockException;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.DistributedLock;

/**
 * A reentrant lock that belongs to the thread that has locked it. Even if it is lost, no other
 * thread of the registry gets it before the outermost {@code unlock}.
 *
 * <p>A lost lock cannot be re-entered: {@code tryLock} returns false, and {@code lock} throws. That
 * is how Spring's {@code LockRegistryLeaderInitiator} learns of a loss. Failures to lock are {@link
 * CannotAcquireLockException}s, as in Spring's own registries.
 *
 * <p>If you come from the Redis or JDBC registry, also note:
 *
 * <ul>
 *   <li>A TTL is ignored. The lock is renewed until you unlock it, and is free within the client's
 *       TTL after a crash.
 *   <li>Two locks of one name are equal, but not the same object, so do not synchronize on them.
 *   <li>After {@code tryLock} has returned false for a lost lock, the next call locks anew. The
 *       outermost {@code unlock} still throws {@link ConcurrentModificationException}.
 *   <li>Unlocking or renewing a lock that the thread has not locked throws {@link
 *       IllegalMonitorStateException}, as with JDBC. Redis's registry throws {@link
 *       IllegalStateException}.
 *   <li>In an outage, {@code tryLock} throws after its timeout, or after 10 seconds without one. Each
 *       release waits up to 5 seconds.
 * </ul>
 */
public final class LeaseholdLock implements DistributedLock {
    private interface Attempt {
        boolean run() throws InterruptedException;
    }

    private interface Acquisition {
        Optional<Lock> run(Duration timeout) throws InterruptedException;
    }

    private final LeaseholdLockRegistry registry;
    private final String key;
    private final LockRequest request;

    LeaseholdLock(LeaseholdLockRegistry registry, String key, LockRequest request) {
        this.registry = registry;
        this.key = key;
        this.request = request;
    }

    /**
     * {@return the calling thread's hold, which has the fencing token and reports a loss} Other
     * threads may use it too. Do not close it; call {@link #unlock}.
     *
     * @throws IllegalMonitorStateException if the thread has not locked this lock
     */
    public Lock hold() {
        return ownEntry().hold;
    }

    /** Waits as long as it takes, even through outages. */
    @Override
    public void lock() {
        uninterruptibly(() -> {
            lockInterruptibly();
            return true;
        });
    }

    /** The same as {@link #lock()}. All locks have the client's TTL, and are renewed. */
    @Override
    public void lock(Duration ttl) {
        lock();
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        if (!enter(Long.MAX_VALUE, unlimited -> Optional.of(request.acquire()))) {
            throw new CannotAcquireLockException("cannot re-enter \"" + key + "\": it was lost");
        }
    }

    @Override
    public boolean tryLock() {
        return uninterruptibly(() -> tryLock(0, TimeUnit.NANOSECONDS));
    }

    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        if (enter(Math.max(0, unit.toNanos(time)), left -> request.timeout(left).tryAcquire())) {
            return true;
        }
        Entry lost = registry.entries.get(key);
        if (lost != null) {
            revoke(lost);
        }
        return false;
    }

    /** The same as {@link #tryLock(long, TimeUnit)}. All locks have the client's TTL. */
    @Override
    public boolean tryLock(Duration waitTime, Duration ttl) throws InterruptedException {
        return tryLock(TimeUnit.NANOSECONDS.convert(waitTime), TimeUnit.NANOSECONDS);
    }

    /**
     * Leaves the lock, and releases it if this was the thread's outermost entry.
     *
     * @throws ConcurrentModificationException from the outermost entry, if the lock had been lost
     * @throws IllegalMonitorStateException if the thread has not locked this lock
     */
    @Override
    public void unlock() {
        Entry entry = ownEntry();
        if (--entry.depth > 0) {
            return;
        }
        registry.entries.remove(entry);
        try {
            if (entry.isRevoked) {
                entry.hold.check(); // A second release would not report the loss.
            }
            registry.release(entry.hold);
        } catch (LockLostException e) {
            throw new ConcurrentModificationException(
                    "the lock \"" + key + "\" was lost, so others may have held it meanwhile", e);
        }
    }

    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a distributed lock has no conditions");
    }

    /** Locks are equal if they have the same registry and name. */
    @Override
    public boolean equals(Object other) {
        return other instanceof LeaseholdLock it && it.registry == registry && it.key.equals(key);
    }

    @Override
    public int hashCode() {
        return key.hashCode();
    }

    @Override
    public String toString() {
        return "LeaseholdLock[key=" + key + "]";
    }

    /** Returns false if the key is taken, or if the thread has lost it. */
    private boolean enter(long timeoutNanos, Acquisition acquisition) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        Entry entry = registry.entries.get(key);
        if (entry != null && !entry.isRevoked) {
            boolean isHeld = entry.hold.isHeld();
            if (isHeld) {
                entry.depth++;
            }
            return isHeld;
        }
        try {
            return acquire(timeoutNanos, acquisition);
        } catch (LeaseholdException e) {
            throw new CannotAcquireLockException(e.getMessage(), e);
        }
    }

    /** Asks the cluster first, so that the threads of all processes share its fair queue. */
    private boolean acquire(long timeoutNanos, Acquisition acquisition) throws InterruptedException {
        long startNanos = System.nanoTime();
        long leftNanos = timeoutNanos;
        do {
            Lock hold = acquisition.run(Duration.ofNanos(leftNanos)).orElse(null);
            if (hold == null) {
                return false;
            }
            Entry entry = registry.entries.add(registry.register(hold));
            if (entry.hold == hold) {
                return true;
            }
            // Another thread has lost the key, but still works. Other processes need not wait.
            discard(hold);
            entry.removed.await(timeoutNanos - (System.nanoTime() - startNanos), TimeUnit.NANOSECONDS);
            leftNanos = timeoutNanos - (System.nanoTime() - startNanos);
        } while (leftNanos > 0);
        return false;
    }

    /** Frees the lost hold, so that the thread can lock anew. */
    private void revoke(Entry lost) {
        lost.isRevoked = true;
        discard(lost.hold);
        // Spring's initiator never unlocks a lost lock, and continues on another thread after a
        // yield or a restart. Its entry would shut that thread out forever.
        if (isCalledBySpringsInitiator()) {
            registry.entries.remove(lost);
        }
    }

    private void discard(Lock hold) {
        try {
            registry.release(hold);
        } catch (LockLostException e) {
            // If a thread has worked under this hold, its unlock reports the loss.
        }
    }

    private static boolean isCalledBySpringsInitiator() {
        return StackWalker.getInstance().walk(frames -> frames
                .map(StackWalker.StackFrame::getClassName)
                .dropWhile(LeaseholdLock.class.getName()::equals).limit(1)
                .anyMatch(caller -> caller.startsWith(LockRegistryLeaderInitiator.class.getName())));
    }

    private Entry ownEntry() {
        Entry entry = registry.entries.get(key);
        if (entry == null) {
            throw new IllegalMonitorStateException("this thread does not hold \"" + key + "\"");
        }
        return entry;
    }

    private static boolean uninterruptibly(Attempt attempt) {
        boolean wasInterrupted = false;
        try {
            while (true) {
                try {
                    return attempt.run();
                } catch (InterruptedException e) {
                    wasInterrupted = true;
                }
            }
        } finally {
            if (wasInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }
}
