import static org.apache.kafka.common.protocol.ApiKeys.END_TXN;
import static org.apache.kafka.common.protocol.ApiKeys.FETCH;
import static org.apache.kafka.common.protocol.ApiKeys.INIT_PRODUCER_ID;
import static org.apache.kafka.common.protocol.ApiKeys.PRODUCE;
import static org.apache.kafka.common.protocol.ApiKeys.TXN_OFFSET_COMMIT;

import java.io.IOException;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.protocol.ApiKeys;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * Two relays copy 100,000 records or more while their leader suffers one fault after another. With
 * LEASEHOLD_LONG=1, every fault hits every step of a transaction.
 */
final class RelayTest {
    /** A transaction's timeout must not clean up what the next leader should have. */
    private static final String SETTINGS = """
            bootstrap.servers=%s
            client.id=%s
            transaction.timeout.ms=900000
            """;

    private final Map<String, Worker> workers = new HashMap<>();

    @TempDir Path directory;
    @AutoClose Node node;
    @AutoClose Broker broker;
    Broker secondBroker;
    Pipeline pipeline;

    @BeforeEach
    void start() throws Exception {
        node = new Node(directory);
        broker = new Broker(directory);
        pipeline = new Pipeline(broker, "orders", 3, 100);
        startWorker("a");
        startWorker("b");
        pipeline.awaitTokenAbove(0);
    }

    @AfterEach
    void stop() throws IOException {
        for (Worker worker : workers.values()) {
            worker.close();
        }
        if (pipeline != null) {
            pipeline.close();
        }
        if (secondBroker != null) {
            secondBroker.close(); // It needs the first, which is its controller.
        }
    }

    @Test
    void eachRecordIsWrittenOnceAndInOrder() throws Exception {
        cutFromLeasehold();
        pause(TXN_OFFSET_COMMIT);
        cutFromKafka(FETCH);
        kill(END_TXN);
        letFormerLeaderInitialiseLast();
        if (System.getenv("LEASEHOLD_LONG") != null) {
            for (ApiKeys step : List.of(FETCH, PRODUCE, TXN_OFFSET_COMMIT, END_TXN)) {
                pause(step);
                cutFromLeasehold();
                cutFromKafka(step);
                kill(step);
                letFormerLeaderInitialiseLast();
            }
        }
        cutFromOneBroker();
        pipeline.finish(100_000);
    }

    /** The leader's last request reaches the broker after the next leader's. */
    private void kill(ApiKeys step) throws Exception {
        var trap = broker.traps.catchNext(step);
        String name = trap.awaitClientId();
        long token = workers.get(name).token();
        restartWorker(name);
        pipeline.awaitTokenAbove(token);
        trap.deliver();
        awaitStandby(workers.get(name), 0);
    }

    private void pause(ApiKeys step) throws Exception {
        var trap = broker.traps.catchNext(step);
        Worker leader = workers.get(trap.awaitClientId());
        leader.signal("STOP");
        long token = leader.token();
        pipeline.awaitTokenAbove(token);
        trap.deliver();
        leader.signal("CONT");
        awaitStandby(leader, token);
    }

    /** The leader goes on writing while its lock runs out. */
    private void cutFromLeasehold() throws Exception {
        var trap = broker.traps.catchNext(END_TXN);
        Worker leader = workers.get(trap.awaitClientId());
        leader.toLeasehold.cut();
        long token = leader.token();
        trap.deliver();
        pipeline.awaitTokenAbove(token);
        leader.toLeasehold.mend();
        awaitStandby(leader, token);
    }

    /** Only the progress timeout takes the lock from a leader whose connection is silent. */
    private void cutFromKafka(ApiKeys step) throws Exception {
        awaitTakeover(broker.traps.catchNext(step));
    }

    /** The silent broker has only one input partition, so the others still deliver records. */
    private void cutFromOneBroker() throws Exception {
        secondBroker = broker.startNext(directory);
        var trap = secondBroker.traps.catchNext(FETCH);
        secondBroker.takeOver(new TopicPartition(pipeline.input, 1));
        awaitTakeover(trap);
    }

    private void awaitTakeover(Traps.Trap trap) throws Exception {
        Worker leader = workers.get(trap.awaitClientId());
        long token = leader.token();
        pipeline.awaitTokenAbove(token);
        trap.deliver();
        awaitStandby(leader, token);
    }

    /** Kafka then fences the true leader, which must start over, and the former must not write. */
    private void letFormerLeaderInitialiseLast() throws Exception {
        var commit = broker.traps.catchNext(END_TXN);
        String crashed = commit.awaitClientId();
        var initialisation = broker.traps.catchNext(INIT_PRODUCER_ID);
        restartWorker(crashed);
        commit.deliver();

        Worker former = workers.get(initialisation.awaitClientId());
        former.signal("STOP");
        long formerToken = former.token();
        pipeline.awaitTokenAbove(formerToken);

        commit = broker.traps.catchNext(END_TXN);
        Worker leader = workers.get(commit.awaitClientId());
        long token = leader.token();
        initialisation.deliver();
        former.signal("CONT");
        commit.deliver();
        pipeline.awaitTokenAbove(token);
        awaitStandby(former, formerToken);
        awaitStandby(leader, token);
    }

    private void awaitStandby(Worker worker, long formerToken) throws Exception {
        pipeline.await("a standby", () -> worker.stoodByAfter(formerToken));
    }

    private void restartWorker(String name) throws IOException {
        workers.get(name).kill();
        workers.remove(name).close();
        startWorker(name);
    }

    private void startWorker(String name) throws IOException {
        String settings = SETTINGS.formatted(broker.addressWithTraps(), name);
        workers.put(name, new Worker(directory, node, Worker.GUARD, settings,
                "Relay", "relays/orders", pipeline.input, pipeline.output));
    }
}
