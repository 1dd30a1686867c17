import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import kafka.Kafka;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.utils.Time;

/** A real Kafka broker in this JVM. Clients reach it directly, or through the traps. */
final class Broker implements AutoCloseable {
    private static final String SETTINGS = """
            process.roles=broker,controller
            node.id=1
            log.dirs=%s
            listeners=DIRECT://%s,CONTROLLER://%s,TRAPS://%s
            advertised.listeners=DIRECT://%2$s,TRAPS://%5$s
            listener.security.protocol.map=DIRECT:PLAINTEXT,CONTROLLER:PLAINTEXT,TRAPS:PLAINTEXT
            inter.broker.listener.name=DIRECT
            controller.listener.names=CONTROLLER
            controller.quorum.voters=1@%3$s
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

    private final Proxy proxy;
    private final KafkaRaftServer server;

    Broker(Path directory) throws IOException {
        InetSocketAddress behindTraps = Loopback.freeAddress();
        proxy = new Proxy(behindTraps, traps);
        address = Loopback.text(Loopback.freeAddress());
        String controller = Loopback.text(Loopback.freeAddress());
        String settings = SETTINGS.formatted(directory.resolve("kafka"), address, controller,
                Loopback.text(behindTraps), proxy.address());
        String file = directory.resolve("broker.properties").toString();
        Files.writeString(Path.of(file), settings);
        String[] format = {"format", "--config", file, "--cluster-id=" + Uuid.randomUuid()};
        StorageTool.execute(format, System.out);
        var config = KafkaConfig.fromProps(Kafka.getPropsFromArgs(new String[] {file}));
        server = new KafkaRaftServer(config, Time.SYSTEM);
        server.startup();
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
