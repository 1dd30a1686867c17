package leasehold.shedlock;

import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import leasehold.Lock;
import leasehold.LockLostException;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The lock of a running job. Any thread may use it. A loss interrupts the job's thread, and the end
 * of {@code lockAtMostFor} counts as one. If you call the provider's {@code lock} yourself, the end of
 * {@code lockAtMostFor} interrupts nothing.
 *
 * <pre>{@code
 * JobLock lock = JobLock.current();
 * lock.check();
 * store.write(record, lock.token());
 * }</pre>
 */
public final class JobLock {
    private static final Logger LOG = LoggerFactory.getLogger(JobLock.class);
    /** The innermost first. Weak, because programs may leave locks to {@code lockAtMostFor}. */
    private static final ThreadLocal<Deque<WeakReference<JobLock>>> OF_THREAD =
            ThreadLocal.withInitial(ArrayDeque::new);

    private final Jobs jobs;
    private final Lock hold;
    private final CompletableFuture<Void> lost = new CompletableFuture<>();
    private final Thread worker = Thread.currentThread();
    /** Only then is it certain that the thread still runs the job when {@code lockAtMostFor} ends. */
    private final boolean isRunByShedLock = isCalledByShedLock();
    private volatile boolean isUnlocked;
    private boolean hasInterrupted;

    private JobLock(Jobs jobs, Lock hold) {
        this.jobs = jobs;
        this.hold = hold;
    }

    /**
     * {@return the lock of the innermost job on the calling thread}
     * @throws IllegalStateException if the thread runs no job under a {@link LeaseholdLockProvider}
     */
    public static JobLock current() {
        for (var reference : OF_THREAD.get()) {
            JobLock lock = reference.get();
            if (isRunning(lock)) {
                return lock;
            }
        }
        throw new IllegalStateException("this thread runs no job under a LeaseholdLockProvider; "
                + "check @EnableSchedulerLock and @SchedulerLock");
    }

    /** {@return the fencing token, which rises with each run of the job} */
    public long token() {
        return hold.token();
    }

    /** {@return whether the key is still held} This only reads the clock. */
    public boolean isHeld() {
        return hold.isHeld();
    }

    /**
     * Checks that the key is still held.
     *
     * @throws LockLostException if it is not
     */
    public void check() {
        hold.check();
    }

    /**
     * {@return a new future that completes when the lock is lost} It fails if the job ends first.
     */
    public CompletableFuture<Void> whenLost() {
        return lost.copy();
    }

    @Override
    public String toString() {
        return "JobLock[key=" + hold.key() + ", token=" + token() + "]";
    }

    /** {@code kept} is how long this process must keep the key, even if the job ends sooner. */
    static SimpleLock begin(Jobs jobs, Lock hold, Duration atMost, Duration kept) {
        var lock = new JobLock(jobs, hold);
        OF_THREAD.get().removeIf(earlier -> !isRunning(earlier.get()));
        OF_THREAD.get().push(new WeakReference<>(lock));
        hold.whenLost().whenComplete((loss, cancellation) -> lock.onEnd(loss));
        return lock.new Period(atMost, kept);
    }

    /** Looks at the providers' first caller, because a job may take further locks by itself. */
    private static boolean isCalledByShedLock() {
        return StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE).walk(frames -> frames
                .<Class<?>>map(StackWalker.StackFrame::getDeclaringClass)
                .filter(type -> !type.getPackageName().equals(JobLock.class.getPackageName()))
                .filter(type -> !LockProvider.class.isAssignableFrom(type))
                .findFirst()
                .equals(Optional.of(DefaultLockingTaskExecutor.class)));
    }

    private static boolean isRunning(JobLock lock) {
        return lock != null && !lock.isUnlocked;
    }

    /** Runs however the hold ends. After a release, {@code loss} is null. */
    private void onEnd(LockLostException loss) {
        if (loss != null && !lost.isDone()) {
            LOG.warn("A running job has lost its lock: {}", loss.getMessage());
        }
        lost.complete(null);
        // A program that locks by itself may leave the unlocking to lockAtMostFor.
        if (loss != null || isRunByShedLock) {
            interruptJob();
        }
    }

    private synchronized void interruptJob() {
        if (!isUnlocked) {
            hasInterrupted = true;
            worker.interrupt();
        }
    }

    /** No interrupt may reach the thread's next task. */
    private synchronized void endJob() {
        isUnlocked = true;
        if (hasInterrupted && Thread.currentThread() == worker) {
            Thread.interrupted();
        }
    }

    private void releaseAfter(Duration delay) {
        if (delay.compareTo(Duration.ZERO) > 0) {
            jobs.after(delay, hold::closeAsync);
            return;
        }
        try {
            hold.close();
        } catch (LockLostException reported) {
            // ShedLock unlocks in a finally block, where this would replace the job's own outcome.
        }
    }

    /**
     * The time from the grant or an extension until the next extension, the unlock or the expiry.
     * ShedLock's {@code AbstractSimpleLock} would refuse the unlock after a failed extension.
     */
    private final class Period implements SimpleLock {
        private final AtomicBoolean isOpen = new AtomicBoolean(true);
        private final long startNanos = System.nanoTime();
        private final Duration atMost;
        private final Duration kept;
        private final Future<?> expiry;
        private volatile boolean isExtended;

        Period(Duration atMost, Duration kept) {
            this.atMost = atMost;
            this.kept = kept;
            expiry = jobs.after(atMost, this::expire);
        }

        @Override
        public void unlock() {
            checkUsable();
            endJob();
            if (hold.isHeld()) {
                lost.cancel(false);
            }
            if (isOpen.getAndSet(false)) {
                expiry.cancel(false);
                releaseAfter(kept.minusNanos(System.nanoTime() - startNanos));
                jobs.end();
            }
        }

        @Override
        public Optional<SimpleLock> extend(Duration atMost, Duration atLeast) {
            checkUsable();
            // Checks the two times as for a new lock.
            new LockConfiguration(ClockProvider.now(), hold.key(), atMost, atLeast);
            if (this.atMost.compareTo(Duration.ofNanos(System.nanoTime() - startNanos)) <= 0) {
                expire(); // The timer can be late.
            }
            if (!hold.isHeld() || !isOpen.getAndSet(false)) {
                return Optional.empty();
            }
            expiry.cancel(false);
            isExtended = true;
            return Optional.of(new Period(atMost, atLeast));
        }

        private void checkUsable() {
            if (isUnlocked || isExtended) {
                throw new IllegalStateException(JobLock.this + " was unlocked or extended before");
            }
        }

        private void expire() {
            if (isOpen.getAndSet(false)) {
                hold.abandon();
                LOG.warn("A running job has lost its lock: lockAtMostFor, {}, is over (key \"{}\")",
                        atMost, hold.key());
                jobs.end();
            }
        }
    }
}
