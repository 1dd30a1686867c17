import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import leasehold.Client;

/** A Leasehold cluster of one node. */
final class Node implements AutoCloseable {
    static final Path PROGRAMS = Path.of(System.getProperty("programs"));

    final InetSocketAddress address = Loopback.freeAddress();

    private final Process process;

    Node(Path directory) throws IOException, InterruptedException {
        String peer = Loopback.text(Loopback.freeAddress());
        process = new ProcessBuilder("env", "LEASEHOLD_DISPOSABLE=1",
                PROGRAMS.resolve("leaseholdd").toString(), "start",
                "--cluster=kafka", "--node-id=1", "--cores=1", "--shards=1", "--peers=1=" + peer,
                "--data-dir=" + directory.resolve("node"),
                "--peer-listen=" + peer,
                "--admin-listen=" + Loopback.text(Loopback.freeAddress()),
                "--client-listen=" + Loopback.text(address),
                // With the true address, a worker would find a way around its link.
                "--client-advertise=" + Loopback.text(Loopback.freeAddress()))
                .redirectError(ProcessBuilder.Redirect.INHERIT).start();
        try {
            Client.builder().address(Loopback.text(address)).connectTimeout(Patience.LIMIT)
                    .connect().close();
        } catch (Throwable e) {
            close();
            throw e;
        }
    }

    @Override
    public void close() {
        process.destroyForcibly().onExit().join();
    }
}
