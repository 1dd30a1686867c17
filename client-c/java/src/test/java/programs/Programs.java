package programs;

import java.time.Duration;
import java.util.List;
import java.util.stream.Stream;
import leasehold.Client;
import leasehold.Lock;
import leasehold.LockLostException;
import leasehold.testing.TestNode;

/** Programs that tests run in a JVM of their own, with the cluster in the environment. */
final class Programs {
    public static void main(String[] args) throws Exception {
        var ttl = args[0].equals("lead") ? Duration.ofSeconds(3) : Duration.ofMinutes(10);
        var client = Client.builder().ttl(ttl).connect();
        switch (args[0]) {
            case "lock" -> client.lock("once").close();
            case "node" -> TestNode.start().close();
            case "lead" -> lead(client, args[1]);
            case "hook" -> exitWithHook(client, args[1]);
            case "child" -> {
                client.lock(args[1]);
                System.out.println(new ProcessBuilder("sleep", "300").start().pid());
            }
            case "quota" -> shareTwoSessions(client);
            default -> throw new IllegalArgumentException(args[0]);
        }
    }

    private static void lead(Client client, String key) throws InterruptedException {
        try {
            client.lock(key).run(lock -> {
                System.out.println("leading");
                Thread.sleep(300_000);
            });
        } catch (LockLostException e) {
            System.out.println("interrupted");
        }
    }

    private static void exitWithHook(Client client, String key) throws InterruptedException {
        Lock lock = client.lock(key);
        client.lock(key + "/unclosed");
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            System.out.println("exiting");
            System.out.println("held " + lock.whenWanted().join().isHeld());
            lock.closeAsync().join();
        }));
    }

    private static void shareTwoSessions(Client client) throws Exception {
        // Both sessions stay in use, so closing idle ones makes no room.
        var read = client.request("read").shared();
        var readers = List.of(read.acquire(), read.acquire());
        var permit = client.request("a").permits(1, 1);
        for (var request : List.of(permit, client.request("b").shared())) {
            var turns = Stream.generate(() -> request.acquireAsync().thenAccept(Lock::close));
            for (var turn : turns.limit(40).toList()) {
                turn.get();
            }
        }
        readers.forEach(Lock::close);
        // Idle sessions give way to another client, and to a group.
        try (var other = Client.connect()) {
            other.lock("other");
            var group = client.group("group", 1);
            group.run(partition -> group.leave());
        }
    }
}
