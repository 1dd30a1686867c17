package leasehold.testing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.HexFormat;
import java.util.Locale;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;
import leasehold.Client;

/**
 * A real, throw-away node on a free loopback port. It stops and deletes its data when you close it,
 * or when the JVM ends in any way.
 *
 * <pre>{@code
 * try (var node = TestNode.start()) {
 *     var lock = node.client().lock("job");
 *     node.lose("job");
 *     lock.whenLost().join();
 * }
 * }</pre>
 */
public final class TestNode implements AutoCloseable {
    /** A build that relocates the package would rewrite the name in lower case. */
    private static final String PROGRAM = "LEASEHOLDD".toLowerCase(Locale.ROOT);
    private static final Duration TTL = Duration.ofSeconds(2);
    private static final long STOP_SECONDS = 10;

    private final ReentrantLock commands = new ReentrantLock();
    private final Process process;
    private final String address;
    private final Client client;
    private volatile boolean isPaused;

    private TestNode(Process process) throws IOException, InterruptedException {
        this.process = process;
        address = readLine();
        client = Client.builder().address(address).ttl(TTL).connect();
    }

    /**
     * Starts {@code leaseholdd}, from the variable {@code LEASEHOLDD} or else from the PATH.
     *
     * @return the node, ready for requests
     * @throws IOException if the program is missing or fails
     * @throws InterruptedException if the thread is interrupted
     */
    public static TestNode start() throws IOException, InterruptedException {
        return startWithShards(1);
    }

    /**
     * Like {@link #start}, with several shards.
     *
     * @param shards the number of shards, 1 to 64
     * @return the node, ready for requests
     * @throws IOException if the program is missing or fails
     * @throws InterruptedException if the thread is interrupted
     */
    public static TestNode startWithShards(int shards) throws IOException, InterruptedException {
        String program = System.getenv().getOrDefault("LEASEHOLDD", "");
        var builder = new ProcessBuilder(program.isEmpty() ? PROGRAM : program, "test-node", "--shards=" + shards);
        Process process;
        try {
            process = builder.redirectError(ProcessBuilder.Redirect.INHERIT).start();
        } catch (IOException e) {
            throw new IOException(e.getMessage() + ". Install the leasehold-server package "
                    + "(see docs/operate/install.md), or set LEASEHOLDD to the program's path", e);
        }
        try {
            return new TestNode(process);
        } catch (Throwable e) {
            stop(process);
            throw e;
        }
    }

    /** {@return the node's address, as {@code HOST:PORT}} */
    public String address() {
        return address;
    }

    /** {@return a connected client with a TTL of 2 seconds, which is closed with the node} */
    public Client client() {
        return client;
    }

    /**
     * Ends all holds of a key. Each holder notices at its next renewal, within a third of its TTL.
     * A lock with a minimum hold has that as its TTL.
     *
     * @param key the key
     * @throws IllegalStateException if nobody holds the key, or the node is paused
     * @throws UncheckedIOException if the node has stopped
     */
    public void lose(String key) {
        ask("lose " + HexFormat.of().formatHex(key.getBytes(UTF_8)));
    }

    /**
     * Freezes the node until {@link #resume}, as in an outage. Locks are soon at risk, and are lost
     * when their TTL runs out.
     *
     * @throws UncheckedIOException if the node has stopped
     */
    public void pause() {
        ask("pause");
        isPaused = true;
    }

    /**
     * Lets a paused node run again.
     *
     * @throws UncheckedIOException if the node has stopped
     */
    public void resume() {
        isPaused = false;
        ask("resume");
    }

    private void ask(String line) {
        commands.lock();
        try {
            process.outputWriter(UTF_8).append(line + "\n").flush();
            String answer = readLine();
            if (!answer.equals("ok")) {
                throw new IllegalStateException(answer);
            }
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        } finally {
            commands.unlock();
        }
    }

    /** Closes the client, and waits until the node has stopped. */
    @Override
    public void close() {
        try {
            if (isPaused) {
                resume(); // The client would wait for it.
            }
        } finally {
            client.close();
            stop(process);
        }
    }

    private String readLine() throws IOException {
        String line = process.inputReader(UTF_8).readLine();
        if (line == null) {
            throw new IOException("the test node has stopped; see its standard error");
        }
        return line;
    }

    private static void stop(Process process) {
        process.destroy();
        process.onExit().completeOnTimeout(process, STOP_SECONDS, TimeUnit.SECONDS).join();
        process.destroyForcibly();
    }
}
