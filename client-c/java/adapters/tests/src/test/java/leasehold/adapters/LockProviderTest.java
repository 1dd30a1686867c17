package leasehold.adapters;

import static java.time.Duration.ZERO;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.locks.LockSupport;
import leasehold.LockLostException;
import leasehold.UnavailableException;
import leasehold.shedlock.JobLock;
import leasehold.shedlock.LeaseholdLockProvider;
import leasehold.testing.TestNode;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.LockExtender.LockCanNotBeExtendedException;
import net.javacrumbs.shedlock.core.LockingTaskExecutor.Task;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class LockProviderTest extends Fixture {
    private LeaseholdLockProvider provider;
    private LeaseholdLockProvider rival;

    @BeforeEach
    void open() throws InterruptedException {
        provider = new LeaseholdLockProvider(settings(node), prefix);
        rival = new LeaseholdLockProvider(settings(node), prefix);
    }

    @AfterEach
    void close() {
        provider.close();
        rival.close();
    }

    private static LockConfiguration job(String name, Duration atMost, Duration atLeast) {
        return new LockConfiguration(Instant.now(), name, atMost, atLeast);
    }

    private static boolean runs(LeaseholdLockProvider on, String name) {
        Optional<SimpleLock> lock = on.lock(job(name, LONG, ZERO));
        lock.ifPresent(SimpleLock::unlock);
        return lock.isPresent();
    }

    private void run(String name, Task task) throws Throwable {
        new DefaultLockingTaskExecutor(provider).executeWithLock(task, job(name, LONG, ZERO));
    }

    @Test
    void aJobOfAnyNameExcludesOthersWhileItRuns() {
        for (String name : NAMES) {
            var lock = provider.lock(job(name, Duration.ofDays(365_000), ZERO)).orElseThrow();
            assertFalse(runs(provider, name) || runs(rival, name), name);
            lock.unlock();
            assertTrue(runs(rival, name), name);
            assertThrows(IllegalStateException.class, lock::unlock);
        }
    }

    @Test
    void nestedJobsFindTheirOwnLocks() throws Throwable {
        run("outer", () -> {
            JobLock outer = JobLock.current();
            run("inner", () -> assertEquals(
                    observer.get(prefix + "inner").holders().get(0).token(),
                    JobLock.current().token()));
            assertSame(outer, JobLock.current());
        });
        assertThrows(IllegalStateException.class, JobLock::current);
    }

    @Test
    void lockAtLeastForHoldsBelowAndAboveASecond() throws Exception {
        for (Duration atLeast : List.of(Duration.ofMillis(700), Duration.ofMillis(1500))) {
            long start = System.nanoTime();
            provider.lock(job("a", LONG, atLeast)).orElseThrow().unlock();
            eventually(() -> runs(provider, "a"));
            assertTrue(System.nanoTime() - start >= atLeast.toNanos(), atLeast.toString());
        }
    }

    @Test
    void aLockAtLeastForOfADayOutlivesTheProvider() throws Exception {
        Duration day = Duration.ofDays(1);
        provider.lock(job("a", day, day)).orElseThrow().unlock();
        assertFalse(isTaken("a"), "the instance keeps nothing");
        provider.close();
        assertFalse(runs(rival, "a"));
    }

    @Test
    void aLockAtLeastForThatTheClusterCannotKeepIsRefused() throws Exception {
        Duration week = Duration.ofDays(7);
        var refusal = assertThrows(IllegalArgumentException.class, () -> provider.lock(job("a", week, week)));
        assertTrue(refusal.getMessage().contains("24 hours"), refusal.getMessage());
        eventually(() -> runs(rival, "a"));
    }

    @Test
    void lockAtLeastForHoldsOutsideTheTtlsOfATunedCluster(@TempDir Path directory) throws Exception {
        try (var tuned = new ConfiguredNode(directory)) {
            tuned.start("tuned", "--election-max-ms=1500", "--ttl-max-s=400");
            try (var instance = new LeaseholdLockProvider(tuned.settings(), prefix)) {
                Duration brief = Duration.ofSeconds(2);
                long start = System.nanoTime();
                instance.lock(job("short", LONG, brief)).orElseThrow().unlock();
                eventually(() -> runs(instance, "short"));
                assertTrue(System.nanoTime() - start >= brief.toNanos());

                Duration lengthy = Duration.ofMinutes(9);
                instance.lock(job("long", lengthy, lengthy)).orElseThrow().unlock();
            }
            try (var restarted = new LeaseholdLockProvider(tuned.settings(), prefix)) {
                assertFalse(runs(restarted, "long"));
            }
        }
    }

    @Test
    void aLockCannotBeExtendedOnceLockAtMostForIsOver() {
        for (int run = 0; run < 20; run++) {
            var lock = provider.lock(job("a" + run, Duration.ofNanos(1), ZERO)).orElseThrow();
            assertTrue(lock.extend(LONG, ZERO).isEmpty());
            lock.unlock();
        }
    }

    @Test
    void lockAtMostForTakesTheLockFromAJob() throws Exception {
        SimpleLock lock = provider.lock(job("a", Duration.ofMillis(200), ZERO)).orElseThrow();
        JobLock.current().whenLost().get();
        assertThrows(LockLostException.class, JobLock.current()::check);
        eventually(() -> runs(rival, "a"));
        assertTrue(lock.extend(LONG, ZERO).isEmpty());
        lock.unlock();
    }

    @Test
    void anExtensionReplacesBothTimes() throws Exception {
        Duration brief = Duration.ofSeconds(3);
        SimpleLock lock = provider.lock(job("a", brief, ZERO)).orElseThrow();
        SimpleLock extended = lock.extend(LONG, LONG).orElseThrow();
        Thread.sleep(brief.plusMillis(200).toMillis());
        JobLock.current().check();
        extended.unlock();
        assertFalse(runs(rival, "a"));
    }

    @Test
    void aJobLearnsOfALossAndKeepsItsOwnException() {
        assertThrows(LockCanNotBeExtendedException.class, () -> run("a", () -> {
            node.lose(prefix + "a");
            JobLock.current().whenLost().join();
            LockExtender.extendActiveLock(LONG, ZERO);
        }));
    }

    @Test
    void aLockThatAJobTakesAndLeavesToExpireInterruptsNothing() throws Throwable {
        run("outer", () -> {
            provider.lock(job("inner", Duration.ofMillis(100), ZERO)).orElseThrow();
            JobLock.current().whenLost().get();
            Thread.sleep(100);
        });
    }

    @Test
    void aLossOrTheEndOfLockAtMostForInterruptsTheJobAndNothingAfterIt() {
        assertThrows(InterruptedException.class, () -> run("a", () -> {
            node.lose(prefix + "a");
            Thread.sleep(LONG.toMillis());
        }));
        Runnable spin = () -> {
            while (!Thread.currentThread().isInterrupted()) {
                LockSupport.park();
            }
        };
        new DefaultLockingTaskExecutor(provider).executeWithLock(spin, job("b", Duration.ofMillis(200), ZERO));
        assertFalse(Thread.interrupted());
    }

    @Test
    void aClosedProviderLeavesARunningJobItsLock() throws Throwable {
        run("a", () -> {
            provider.close();
            assertThrows(LockException.class, () -> runs(provider, "b"));
            assertFalse(runs(rival, "a"));
            JobLock.current().check();
        });
        assertTrue(runs(rival, "a"));
    }

    @Test
    void anOutageIsNotMistakenForATakenLock() throws Exception {
        var doomed = TestNode.start();
        try (var cutOff = new LeaseholdLockProvider(settings(doomed), prefix)) {
            doomed.close();
            var thrown = assertThrows(LockException.class, () -> runs(cutOff, "a"));
            assertInstanceOf(UnavailableException.class, thrown.getCause());
        }
    }
}
