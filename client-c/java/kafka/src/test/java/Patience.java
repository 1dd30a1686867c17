import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.concurrent.Callable;

/** Limits every wait of the tests. */
final class Patience {
    /** Longer than anything takes. */
    static final Duration LIMIT = Duration.ofMinutes(2);

    static void await(String what, Callable<Boolean> condition) throws Exception {
        long start = System.nanoTime();
        while (!condition.call()) {
            assertTrue(System.nanoTime() - start < LIMIT.toNanos(), "waited in vain for " + what);
            Thread.sleep(20);
        }
    }
}
