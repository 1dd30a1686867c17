package leasehold.adapters;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import leasehold.LockLostException;
import leasehold.UnavailableException;
import leasehold.spring.LeaseholdLock;
import leasehold.spring.LeaseholdLockRegistry;
import leasehold.testing.TestNode;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.dao.CannotAcquireLockException;
import org.springframework.integration.leader.event.OnGrantedEvent;
import org.springframework.integration.leader.event.OnRevokedEvent;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;

class LockRegistryTest extends Fixture {
    private LeaseholdLockRegistry registry;
    private LeaseholdLock lock;

    @BeforeEach
    void open() throws InterruptedException {
        registry = new LeaseholdLockRegistry(settings(node), prefix);
        lock = registry.obtain("a");
    }

    @AfterEach
    void close() {
        registry.close();
    }

    private static <T> T onAnotherThread(Callable<T> call) throws Exception {
        var task = new FutureTask<>(call);
        new Thread(task).start();
        return task.get();
    }

    @Test
    void aLockIsReentrantAndBelongsToItsThread() throws Exception {
        lock.lock();
        assertTrue(registry.obtain("a").tryLock(Duration.ZERO, Duration.ofHours(1)));
        assertEquals(observer.get(prefix + "a").holders().get(0).token(), lock.hold().token());
        assertFalse(onAnotherThread(() -> lock.tryLock(-1, TimeUnit.SECONDS)));
        assertFalse(onAnotherThread(() -> lock.tryLock(50, TimeUnit.MILLISECONDS)));
        onAnotherThread(() -> assertThrows(IllegalMonitorStateException.class, lock::unlock));
        lock.unlock();
        assertTrue(isTaken("a"));
        lock.unlock();
        assertFalse(isTaken("a"));
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
    }

    @Test
    void onlyTheInterruptibleCallsObeyAnInterrupt() {
        Thread.currentThread().interrupt();
        lock.lock();
        assertTrue(lock.tryLock());
        assertThrows(InterruptedException.class, lock::lockInterruptibly);
        lock.unlock();
        lock.unlock();
    }

    @Test
    void aLostLockCannotBeReenteredAndItsUnlockReportsTheLoss() throws Exception {
        lock.lock();
        node.lose(prefix + "a");
        lock.hold().whenLost().get();
        assertThrows(CannotAcquireLockException.class, lock::lock);
        assertThrows(IllegalStateException.class, () -> registry.renewLock("a"));
        assertFalse(lock.tryLock());
        var thrown = assertThrows(ConcurrentModificationException.class, lock::unlock);
        assertInstanceOf(LockLostException.class, thrown.getCause());
    }

    @Test
    void aFailedReentryLetsTheThreadLockAnew() throws Exception {
        lock.lock();
        long first = lock.hold().token();
        node.lose(prefix + "a");
        lock.hold().whenLost().get();
        assertFalse(lock.tryLock());
        assertTrue(lock.tryLock(LONG, TTL));
        assertTrue(lock.hold().token() > first);
        lock.unlock();
        assertFalse(isTaken("a"));
    }

    @Test
    void aLossLetsInOtherProcessesButNoOtherThread() throws Exception {
        lock.lock();
        var waiter = new FutureTask<>(() -> registry.executeLocked("a", () -> isTaken("a")));
        new Thread(waiter).start();
        eventually(() -> observer.get(prefix + "a").waitersTotal() == 1);
        node.lose(prefix + "a");
        lock.hold().whenLost().get();
        observer.lock(prefix + "a").close(); // This was behind the waiter in the queue.
        assertFalse(onAnotherThread(() -> lock.tryLock()));
        assertFalse(onAnotherThread(() -> lock.tryLock(50, TimeUnit.MILLISECONDS)));
        assertFalse(waiter.isDone());
        assertThrows(ConcurrentModificationException.class, lock::unlock);
        assertTrue(waiter.get());
    }

    @Test
    void lockingAnewInInnerCodeHidesNoLoss() throws Exception {
        lock.lock();
        lock.lock();
        node.lose(prefix + "a");
        lock.hold().whenLost().get();
        assertFalse(lock.tryLock());
        assertTrue(lock.tryLock(LONG, TTL));
        lock.unlock();
        lock.unlock();
        assertFalse(onAnotherThread(() -> lock.tryLock()));
        assertThrows(ConcurrentModificationException.class, lock::unlock);
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
        assertTrue(onAnotherThread(() -> registry.executeLocked("a", () -> true)));
    }

    /** It never unlocks a lost lock, and continues on another thread after a restart. */
    @Test
    void springsInitiatorLeadsAgainAfterALoss() throws Exception {
        var initiator = new LockRegistryLeaderInitiator(registry);
        var events = new LinkedBlockingQueue<Object>();
        initiator.setApplicationEventPublisher(events::add);
        initiator.start();
        assertInstanceOf(OnGrantedEvent.class, events.take());
        node.lose(prefix + "leader");
        assertInstanceOf(OnRevokedEvent.class, events.take());
        assertInstanceOf(OnGrantedEvent.class, events.take());
        initiator.stop();
        assertInstanceOf(OnRevokedEvent.class, events.take());
        initiator.start();
        assertInstanceOf(OnGrantedEvent.class, events.take());
        initiator.stop();
    }

    @Test
    void theLocksOfOneNameAndRegistryAreEqual() throws Exception {
        assertEquals(lock, registry.obtain("a"));
        assertEquals(lock.hashCode(), registry.obtain("a").hashCode());
        assertNotEquals(lock, registry.obtain("b"));
        try (var other = new LeaseholdLockRegistry(settings(node), prefix)) {
            assertNotEquals(lock, other.obtain("a"));
        }
    }

    @Test
    void namesMayBeAnyText() throws Exception {
        for (String name : NAMES) {
            assertTrue(registry.executeLocked(name, () -> isTaken(name)), name);
        }
        String url = "/orders?" + "é".repeat(300);
        registry.executeLocked(url, () -> {
            assertFalse(onAnotherThread(() -> registry.obtain(url).tryLock()));
            assertTrue(onAnotherThread(() -> registry.executeLocked(url + "2", () -> true)));
        });
        assertThrows(IllegalArgumentException.class, () -> registry.obtain(new Object()));
    }

    @Test
    void aClosedRegistryLeavesAWorkingThreadItsLock() throws Exception {
        lock.lock();
        registry.close();
        assertThrows(CannotAcquireLockException.class, () -> registry.obtain("b").lock());
        assertTrue(lock.hold().isHeld() && isTaken("a"));
        lock.unlock();
        assertFalse(isTaken("a"));
    }

    @Test
    void anOutageIsNotMistakenForATakenLock() throws Exception {
        var doomed = TestNode.start();
        try (var cutOff = new LeaseholdLockRegistry(settings(doomed), prefix)) {
            doomed.close();
            var thrown = assertThrows(CannotAcquireLockException.class,
                    () -> cutOff.obtain("a").tryLock(100, TimeUnit.MILLISECONDS));
            assertInstanceOf(UnavailableException.class, thrown.getCause());
        }
    }
}
