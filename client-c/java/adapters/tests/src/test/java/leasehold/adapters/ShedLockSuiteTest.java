package leasehold.adapters;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertTrue;

import leasehold.Client;
import leasehold.shedlock.LeaseholdLockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.test.support.AbstractExtensibleLockProviderIntegrationTest;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.parallel.Isolated;

/** The tests that ShedLock publishes for providers. They run alone, because some are timed. */
@Isolated
class ShedLockSuiteTest extends AbstractExtensibleLockProviderIntegrationTest {
    /** A minimum hold can end a second late, and the rest is for a busy machine. */
    private static final int LATENESS_MILLIS = 5000;

    private final String prefix = "suite/" + LOCK_NAME1 + "/";
    private LeaseholdLockProvider provider;
    private Client observer;

    @BeforeEach
    void open() throws Exception {
        Fixture.startNode();
        provider = new LeaseholdLockProvider(Fixture.settings(Fixture.node), prefix);
        observer = Fixture.settings(Fixture.node).connect();
    }

    @AfterEach
    void close() {
        provider.close();
        observer.close();
    }

    @Override
    protected ExtensibleLockProvider getLockProvider() {
        return provider;
    }

    @Override
    protected void assertLocked(String name) {
        assertTrue(assertDoesNotThrow(() -> isTaken(name)));
    }

    /** Waits, because the provider releases an expired lock in the background. */
    @Override
    protected void assertUnlocked(String name) {
        assertDoesNotThrow(() -> Fixture.eventually(() -> !isTaken(name)));
    }

    @Override
    protected void doTestShouldLockAtLeastFor(int latenessMillis) throws InterruptedException {
        super.doTestShouldLockAtLeastFor(LATENESS_MILLIS);
    }

    private boolean isTaken(String name) throws InterruptedException {
        return observer.get(prefix + name).holdersTotal() > 0;
    }
}
