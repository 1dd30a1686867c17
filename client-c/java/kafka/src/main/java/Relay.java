import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileInputStream;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Properties;
import leasehold.Client;
import leasehold.Lock;
import leasehold.LockLostException;
import leasehold.LockRequest;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Reads one Kafka topic and writes each record to another in upper case, exactly once and in order.
 * Start it twice. One copy leads, and the other takes over if the leader fails:
 *
 * <pre>
 * leasehold guard -- java -jar relay.jar KAFKA-PROPERTIES KEY INPUT-TOPIC OUTPUT-TOPIC
 * </pre>
 */
final class Relay {
    private static final Duration TTL = Duration.ofSeconds(3);
    private static final Duration PROGRESS_TIMEOUT = Duration.ofSeconds(5);
    private static final Duration POLL_TIMEOUT = Duration.ofSeconds(1);
    /** Well below the progress timeout, and rare enough to cost no throughput. */
    private static final Duration PROBE_INTERVAL = Duration.ofSeconds(1);
    private static final Duration RETRY_PAUSE = Duration.ofSeconds(1);

    private final Consumer<String, String> consumer;
    private final Producer<String, String> producer;
    private final String input;
    private final String output;

    Relay(Consumer<String, String> consumer, Producer<String, String> producer, String input,
            String output) {
        this.consumer = consumer;
        this.producer = producer;
        this.input = input;
        this.output = output;
    }

    public static void main(String[] args) throws IOException, InterruptedException {
        if (args.length != 4) {
            System.err.println("usage: Relay KAFKA-PROPERTIES KEY INPUT-TOPIC OUTPUT-TOPIC");
            System.exit(2);
        }
        System.getProperties().putIfAbsent("org.slf4j.simpleLogger.defaultLogLevel", "warn");
        String key = args[1];
        Properties settings = settings(args[0], key);
        try (var client = Client.builder().ttl(TTL).connect()) {
            var candidate = client.request(key).progressTimeout(PROGRESS_TIMEOUT);
            while (true) {
                // A fenced producer is useless, and its consumer has read too far. Both start anew.
                var consumer = new KafkaConsumer<String, String>(settings);
                var producer = new KafkaProducer<String, String>(settings);
                try (consumer; producer) {
                    new Relay(consumer, producer, args[2], args[3]).standBy(candidate);
                } catch (LockLostException | KafkaException e) {
                    report("starts over: " + e + (e.getCause() == null ? "" : ": " + e.getCause()));
                }
                Thread.sleep(RETRY_PAUSE.toMillis());
            }
        }
    }

    /** Adds the settings on which the guarantees depend to those in a file. */
    static Properties settings(String file, String key) throws IOException {
        var settings = new Properties();
        try (var stream = new FileInputStream(file)) {
            settings.load(stream);
        }
        // All copies share both ids: the first fences former leaders, the second names the offsets.
        settings.put("transactional.id", key);
        settings.put("group.id", key);
        settings.put("enable.auto.commit", "false");
        settings.put("auto.offset.reset", "earliest");
        settings.put("isolation.level", "read_committed");
        settings.put("allow.auto.create.topics", "false");
        settings.put("key.deserializer", StringDeserializer.class);
        settings.put("value.deserializer", StringDeserializer.class);
        settings.put("key.serializer", StringSerializer.class);
        settings.put("value.serializer", StringSerializer.class);
        return settings;
    }

    /** Connects to Kafka first, so that a copy that cannot reach it is no candidate. */
    private void standBy(LockRequest candidate) throws InterruptedException {
        List<TopicPartition> partitions = partitions(input);
        if (partitions(output).size() < partitions.size()) {
            throw new IllegalArgumentException(output + " has fewer partitions than " + input);
        }
        producer.partitionsFor(output);
        report("stands by");
        candidate.acquire().run(lock -> lead(lock, partitions));
    }

    private List<TopicPartition> partitions(String topic) {
        var partitions = consumer.partitionsFor(topic);
        if (partitions.isEmpty()) {
            throw new IllegalArgumentException("the topic " + topic + " does not exist");
        }
        return partitions.stream().map(it -> new TopicPartition(topic, it.partition())).toList();
    }

    /**
     * Runs until the lock is lost or Kafka reports an error. The order of the first steps matters.
     * The lock comes first, because a standby that initialised its producer would fence the leader.
     * Initialising fences the former leader, and settles its open transaction. Until then, it could
     * still move the offsets. If the lock is still held afterwards, every later leader will
     * initialise later, and fence this one. A former leader that initialises last stops at that
     * check, but has fenced the true leader, which therefore starts over after any error.
     */
    private void lead(Lock lock, List<TopicPartition> partitions) {
        report("leads with fencing token " + lock.token());
        producer.initTransactions(); // fences all earlier producers, even those of later leaders
        lock.check();                // proves that there was no later leader
        consumer.assign(partitions); // continues from the committed offsets
        long probedNanos = System.nanoTime();
        while (true) {
            var records = consumer.poll(POLL_TIMEOUT);
            lock.check();
            if (!records.isEmpty()) {
                write(records, lock.token());
            }
            if (System.nanoTime() - probedNanos >= PROBE_INTERVAL.toNanos()) {
                consumer.endOffsets(partitions); // unlike poll, this blocks if any broker is silent
                lock.progress();
                probedNanos = System.nanoTime();
            }
        }
    }

    /**
     * Commits the results together with the offsets of their input. A header of each result has its
     * writer's fencing token, which never falls within a partition.
     */
    void write(ConsumerRecords<String, String> records, long token) {
        producer.beginTransaction();
        for (var record : records) {
            String value = process(record.value());
            var result = new ProducerRecord<>(output, record.partition(), record.key(), value);
            result.headers().add("fencing-token", Long.toString(token).getBytes(UTF_8));
            producer.send(result);
        }
        producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
        producer.commitTransaction();
    }

    /** Your work goes here. It runs again for the records of an aborted transaction. */
    private static String process(String value) {
        return value == null ? null : value.toUpperCase(Locale.ROOT);
    }

    static void report(String event) {
        System.out.println("process " + ProcessHandle.current().pid() + " " + event);
    }
}
