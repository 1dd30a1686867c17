import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.Map;
import java.util.NavigableMap;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Feeds numbered records into a new input topic, and checks each committed record of the output: in
 * its partition, it must be the next one, and must not come from a former leader.
 */
final class Pipeline implements AutoCloseable {
    final String input;
    final String output;

    private final int partitions;
    private final KafkaProducer<String, String> producer;
    private final KafkaConsumer<String, String> consumer;
    private final ScheduledExecutorService threads = Executors.newScheduledThreadPool(2);
    private final Future<?> feeding;
    private final Future<?> checking;
    private final AtomicInteger checked = new AtomicInteger();
    /** When the first record of each fencing token arrived. */
    private final NavigableMap<Long, Long> arrivalNanos = new ConcurrentSkipListMap<>();
    private final int[] nextNumbers;
    private final long[] lastTokens;
    private int fed;

    /** Feeds one record per millisecond, in bursts of this many. */
    Pipeline(Broker broker, String name, int partitions, int burst) throws Exception {
        this.partitions = partitions;
        input = name + "-input";
        output = name + "-output";
        broker.createTopic(input, partitions);
        broker.createTopic(output, partitions);
        nextNumbers = IntStream.range(0, partitions).toArray();
        lastTokens = new long[partitions];

        Map<String, Object> settings = Map.of("bootstrap.servers", broker.address,
                "isolation.level", "read_committed", "auto.offset.reset", "earliest");
        producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        consumer = new KafkaConsumer<>(
                settings, new StringDeserializer(), new StringDeserializer());
        consumer.assign(IntStream.range(0, partitions)
                .mapToObj(it -> new TopicPartition(output, it)).toList());
        feeding = threads.scheduleWithFixedDelay(
                () -> feed(burst), 0, burst, TimeUnit.MILLISECONDS);
        checking = threads.scheduleWithFixedDelay(
                () -> consumer.poll(Duration.ofSeconds(1)).forEach(this::check),
                0, 1, TimeUnit.NANOSECONDS);
    }

    /** Waits for a condition, but fails as soon as a record is wrong. */
    void await(String what, Callable<Boolean> condition) throws Exception {
        Patience.await(what, () -> {
            if (checking.isDone()) {
                checking.get(); // throws what a check has found
            }
            return condition.call();
        });
    }

    /** Waits for output from a later leader, and returns when it began, by System.nanoTime. */
    long awaitTokenAbove(long token) throws Exception {
        await("output after fencing token " + token, () -> arrivalNanos.higherKey(token) != null);
        return arrivalNanos.higherEntry(token).getValue();
    }

    /** Ends the input at this many records or more, and waits until the output has them all. */
    void finish(int records) throws Exception {
        int total;
        synchronized (this) {
            feeding.cancel(false);
            feed(records - fed);
            total = fed;
        }
        await("all records", () -> checked.get() >= total);
        System.out.println(checked + " records from " + arrivalNanos.size() + " leaderships");
    }

    @Override
    public void close() {
        threads.shutdown();
        try (producer; consumer) {
            threads.awaitTermination(Patience.LIMIT.toSeconds(), TimeUnit.SECONDS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    private synchronized void feed(int count) {
        for (int end = fed + count; fed < end; fed++) {
            producer.send(new ProducerRecord<>(input, fed % partitions, null, "record " + fed));
        }
    }

    private void check(ConsumerRecord<String, String> record) {
        int partition = record.partition();
        byte[] header = record.headers().lastHeader("fencing-token").value();
        long token = Long.parseLong(new String(header, UTF_8));
        assertEquals("RECORD " + nextNumbers[partition], record.value(), "repeated or skipped");
        assertTrue(token >= lastTokens[partition],
                () -> "fencing token " + token + " wrote after " + lastTokens[partition]);
        nextNumbers[partition] += partitions;
        lastTokens[partition] = token;
        arrivalNanos.putIfAbsent(token, System.nanoTime());
        checked.incrementAndGet();
    }
}
