import java.io.IOException;
import java.io.RandomAccessFile;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.OptionalLong;
import leasehold.Client;
import leasehold.Partition;

/**
 * Workers that share the four partitions of a stream. Start several with the same directory:
 *
 * <pre>
 * java --enable-native-access=ALL-UNNAMED -cp leasehold.jar PartitionConsumer.java DIRECTORY
 * </pre>
 *
 * A file for each partition stands in for a row of your database.
 */
final class PartitionConsumer {
    public static void main(String[] args) throws Exception {
        Path directory = Files.createDirectories(Path.of(args.length > 0 ? args[0] : "orders"));
        try (var client = Client.connect()) {
            var group = client.group("orders", 4)
                    .onError((partition, e) -> System.err.println(partition + " restarts: " + e));
            // On Ctrl-C or SIGTERM, finish the current records and hand the partitions over.
            Runtime.getRuntime().addShutdownHook(new Thread(group::close));
            group.run(partition -> consume(partition, directory));
        }
    }

    private static void consume(Partition partition, Path directory)
            throws IOException, InterruptedException {
        Path checkpoint = directory.resolve(partition.number() + ".checkpoint");
        // Reading the checkpoint also shuts out all earlier owners.
        OptionalLong next = advance(checkpoint, partition.token(), 0);
        while (next.isPresent() && !partition.awaitStopping(Duration.ofMillis(200))) {
            // To process each record exactly once, store its result together with the checkpoint.
            System.out.println("partition " + partition.number() + " record " + next.getAsLong());
            next = advance(checkpoint, partition.token(), 1);
        }
    }

    /**
     * Advances the checkpoint in one transaction, and returns the next record. Returns nothing if a
     * newer owner has taken over.
     */
    private static OptionalLong advance(Path checkpoint, long token, int records)
            throws IOException {
        try (var file = new RandomAccessFile(checkpoint.toFile(), "rwd")) {
            file.getChannel().lock(); // Closing the file unlocks it.
            boolean isNew = file.length() == 0;
            if (!isNew && token < file.readLong()) {
                return OptionalLong.empty();
            }
            long next = (isNew ? 0 : file.readLong()) + records;
            file.seek(0);
            file.write(ByteBuffer.allocate(2 * Long.BYTES).putLong(token).putLong(next).array());
            return OptionalLong.of(next);
        }
    }
}
