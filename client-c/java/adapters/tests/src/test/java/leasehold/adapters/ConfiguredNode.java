package leasehold.adapters;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import leasehold.Client;
import leasehold.ClientBuilder;
import leasehold.UnavailableException;

/** Unlike a {@code TestNode}, this node takes flags, and has its address before it starts. */
final class ConfiguredNode implements AutoCloseable {
    private static final AtomicInteger NODES = new AtomicInteger();

    /** Its own, so that no other socket takes a port before the node starts. */
    private final String host = "127.0.93." + NODES.incrementAndGet();
    private final String address;
    private final Path directory;
    private final List<String> command;
    private Process process;

    ConfiguredNode(Path directory) throws IOException {
        this.directory = directory;
        try (var client = listen(); var peer = listen(); var admin = listen()) {
            address = text(client);
            command = List.of("env", "LEASEHOLD_DISPOSABLE=1", System.getenv("LEASEHOLDD"),
                    "start", "--node-id=1", "--cores=1",
                    "--shards=1", "--peers=1=" + text(peer), "--peer-listen=" + text(peer),
                    "--admin-listen=" + text(admin), "--client-listen=" + address);
        }
    }

    ClientBuilder settings() {
        return Client.builder().address(address);
    }

    /** Returns when the node grants locks. */
    void start(String cluster, String... flags) throws Exception {
        var line = new ArrayList<>(command);
        line.addAll(List.of("--cluster=" + cluster, "--data-dir=" + directory.resolve(cluster)));
        line.addAll(List.of(flags));
        process = new ProcessBuilder(line).redirectError(ProcessBuilder.Redirect.INHERIT).start();
        Fixture.eventually(() -> {
            try (var client = settings().connect()) {
                client.lock("ready").close();
                return true;
            } catch (UnavailableException e) {
                return false;
            }
        });
    }

    @Override
    public void close() {
        if (process != null) {
            process.destroyForcibly().onExit().join();
        }
    }

    private ServerSocket listen() throws IOException {
        return new ServerSocket(0, 0, InetAddress.getByName(host));
    }

    private String text(ServerSocket socket) {
        return host + ":" + socket.getLocalPort();
    }
}
