package leasehold.adapters;

import java.time.Duration;
import java.util.concurrent.Callable;
import leasehold.Client;
import leasehold.ClientBuilder;
import leasehold.testing.TestNode;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.TestInfo;

/** Gives each test its own prefix on a shared node. A wait that hangs ends with JUnit's timeout. */
abstract class Fixture {
    /** Longer than any test may take. */
    static final Duration LONG = Duration.ofMinutes(5);
    /** A holder notices a loss within a third of this. */
    static final Duration TTL = Duration.ofSeconds(9);
    static final String[] NAMES = {
        "com.example.Jobs$Inner.run()", "Nightly report: EU/west", "{tenant}-Übersicht 📦", " #*?%\n"
    };

    /** Stops with the JVM. */
    static TestNode node;

    String prefix;
    Client observer;

    @BeforeAll
    static synchronized void startNode() throws Exception {
        if (node == null) {
            node = TestNode.start();
        }
    }

    @BeforeEach
    void connectObserver(TestInfo test) throws InterruptedException {
        prefix = test.getTestMethod().orElseThrow().getName() + "/";
        observer = settings(node).connect();
    }

    @AfterEach
    void closeObserver() {
        observer.close();
    }

    static ClientBuilder settings(TestNode of) {
        return Client.builder().address(of.address()).ttl(TTL).connectTimeout(LONG);
    }

    static void eventually(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(20);
        }
    }

    boolean isTaken(String name) throws InterruptedException {
        return observer.get(prefix + name).holdersTotal() > 0;
    }
}
