import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ExecutionException;
import kafka.Kafka;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.utils.Time;

/** A real Kafka broker in this JVM. Clients reach it directly, or through the traps. */
final class Broker implements AutoCloseable {
    private static final String SETTINGS = """
            node.id=%d
            log.dirs=%s
            listeners=DIRECT://%s,TRAPS://%s%s
            advertised.listeners=DIRECT://%3$s,TRAPS://%s
            process.roles=%s
            controller.quorum.voters=1@%s
            listener.security.protocol.map=DIRECT:PLAINTEXT,CONTROLLER:PLAINTEXT,TRAPS:PLAINTEXT
            inter.broker.listener.name=DIRECT
            controller.listener.names=CONTROLLER
            offsets.topic.num.partitions=1
            offsets.topic.replication.factor=1
            transaction.state.log.num.partitions=1
            transaction.state.log.replication.factor=1
            transaction.state.log.min.isr=1
            group.initial.rebalance.delay.ms=0
            group.min.session.timeout.ms=1000
            log.cleaner.dedupe.buffer.size=2000000
            """;

    final Traps traps = new Traps();
    final String address;

    private final int id;
    private final String cluster;
    private final String controller;
    private final Proxy proxy;
    private final KafkaRaftServer server;

    /** Starts a cluster. Its first broker is also its controller. */
    Broker(Path directory) throws IOException {
        this(directory, 1, Uuid.randomUuid().toString(), Loopback.text(Loopback.freeAddress()));
    }

    private Broker(Path directory, int id, String cluster, String controller) throws IOException {
        this.id = id;
        this.cluster = cluster;
        this.controller = controller;
        InetSocketAddress behindTraps = Loopback.freeAddress();
        proxy = new Proxy(behindTraps, traps);
        address = Loopback.text(Loopback.freeAddress());
        String settings = SETTINGS.formatted(id, directory.resolve("kafka" + id), address,
                Loopback.text(behindTraps), id == 1 ? ",CONTROLLER://" + controller : "",
                proxy.address(), id == 1 ? "broker,controller" : "broker", controller);
        String file = directory.resolve("broker" + id + ".properties").toString();
        Files.writeString(Path.of(file), settings);
        String[] format = {"format", "--config", file, "--cluster-id=" + cluster};
        StorageTool.execute(format, System.out);
        var config = KafkaConfig.fromProps(Kafka.getPropsFromArgs(new String[] {file}));
        server = new KafkaRaftServer(config, Time.SYSTEM);
        server.startup();
    }

    Broker startNext(Path directory) throws IOException {
        return new Broker(directory, id + 1, cluster, controller);
    }

    /** Begins to move a partition to this broker. */
    void takeOver(TopicPartition partition) throws ExecutionException, InterruptedException {
        try (var admin = Admin.create(Map.of("bootstrap.servers", address))) {
            var here = Optional.of(new NewPartitionReassignment(List.of(id)));
            admin.alterPartitionReassignments(Map.of(partition, here)).all().get();
        }
    }

    String addressWithTraps() {
        return proxy.address();
    }

    void createTopic(String name, int partitions) throws ExecutionException, InterruptedException {
        try (var admin = Admin.create(Map.of("bootstrap.servers", address))) {
            admin.createTopics(List.of(new NewTopic(name, partitions, (short) 1))).all().get();
        }
    }

    @Override
    public void close() throws IOException {
        proxy.close();
        server.shutdown();
        server.awaitShutdown();
    }
}
