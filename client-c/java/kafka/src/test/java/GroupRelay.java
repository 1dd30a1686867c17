import java.io.IOException;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.TopicPartition;

/**
 * The relay without Leasehold, for comparison: a consumer group decides who has the input's only
 * partition. The group's generation stands in for the fencing token.
 */
final class GroupRelay {
    public static void main(String[] args) throws IOException {
        var settings = Relay.settings(args[0], args[1]);
        var consumer = new KafkaConsumer<String, String>(settings);
        var producer = new KafkaProducer<String, String>(settings);
        var relay = new Relay(consumer, producer, args[2], args[3]);
        producer.partitionsFor(args[3]);
        consumer.subscribe(List.of(args[2]), new ConsumerRebalanceListener() {
            private boolean isInitialised;

            @Override
            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                if (partitions.isEmpty()) {
                    Relay.report("stands by");
                    return;
                }
                Relay.report("leads with fencing token " + consumer.groupMetadata().generationId());
                if (!isInitialised) {
                    producer.initTransactions();
                    isInitialised = true;
                }
            }

            @Override
            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}
        });
        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            if (!records.isEmpty()) {
                relay.write(records, consumer.groupMetadata().generationId());
            }
        }
    }
}
