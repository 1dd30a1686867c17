import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintWriter;
import java.net.Socket;
import java.time.Duration;
import leasehold.Client;
import leasehold.Partition;

/** A worker of a group in Java. See tests/library/groups.rs. */
record Worker(PrintWriter requests, BufferedReader answers) {
    public static void main(String[] arguments) throws Exception {
        var builder = Client.builder().address(arguments[0]).ttl(Duration.ofSeconds(3));
        try (var store = new Socket("127.0.0.1", Integer.parseInt(arguments[1]));
                var client = builder.connect()) {
            var worker = new Worker(new PrintWriter(store.getOutputStream(), true),
                    new BufferedReader(new InputStreamReader(store.getInputStream())));
            var group = client.group("stream", 256);
            Runtime.getRuntime().addShutdownHook(new Thread(group::close));
            group.run(worker::work);
        }
    }

    private void work(Partition partition) throws IOException, InterruptedException {
        String hold = partition.number() + " " + partition.token();
        String next = ask("take " + hold);
        while (!next.equals("refused") && !partition.isStopping()) {
            long now = System.nanoTime();
            next = ask("put " + hold + " " + next + " " + now + " " + partition.remainingNanos());
            partition.awaitStopping(Duration.ofMillis(200));
        }
        ask("done " + hold + " " + System.nanoTime());
    }

    private synchronized String ask(String request) throws IOException {
        requests.println(request);
        return answers.readLine();
    }
}
