import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** A relay in a JVM of its own. What it has printed is shown when it is closed. */
final class Worker implements AutoCloseable {
    static final List<String> GUARD =
            List.of(Node.PROGRAMS.resolve("leasehold").toString(), "guard", "--");

    private static final Pattern LEADS = Pattern.compile("leads with fencing token (\\d+)");

    final Link toLeasehold;

    private final Path log;
    private final Process process;

    /** The command is the main class and its arguments after the file with the Kafka settings. */
    Worker(Path directory, Node node, List<String> wrapper, String settings, String... command)
            throws IOException {
        Path file = Files.writeString(Files.createTempFile(directory, "kafka", null), settings);
        var line = new ArrayList<>(wrapper);
        line.add(System.getProperty("java.home") + "/bin/java");
        line.addAll(ManagementFactory.getRuntimeMXBean().getInputArguments());
        line.addAll(List.of("-cp", System.getProperty("java.class.path")));
        line.addAll(List.of(command[0], file.toString()));
        line.addAll(List.of(command).subList(1, command.length));
        log = Files.createTempFile(directory, "log", null);
        toLeasehold = new Link(node.address);
        var builder = new ProcessBuilder(line);
        builder.redirectErrorStream(true).redirectOutput(log.toFile());
        builder.environment().keySet().removeIf(name -> name.startsWith("LEASEHOLD_"));
        builder.environment().put("LEASEHOLD_ENDPOINTS", toLeasehold.address());
        process = builder.start();
    }

    /** Returns the fencing token of its latest leadership, or 0. */
    long token() throws IOException {
        var tokens = LEADS.matcher(Files.readString(log)).results();
        return tokens.mapToLong(match -> Long.parseLong(match.group(1))).max().orElse(0);
    }

    /** Returns whether it has stood by after the leadership with this fencing token, or 0. */
    boolean stoodByAfter(long token) throws IOException {
        String text = Files.readString(log);
        return text.indexOf("stands by", text.indexOf("token " + token + "\n")) >= 0;
    }

    /** Returns the time of the kill, by System.nanoTime. */
    long kill() {
        ProcessHandle jvm = jvm().orElseThrow();
        long now = System.nanoTime();
        assertTrue(jvm.destroyForcibly());
        return now;
    }

    void signal(String name) throws IOException, InterruptedException {
        String kill = "kill -" + name + " " + jvm().orElseThrow().pid();
        assertEquals(0, new ProcessBuilder("sh", "-c", kill).start().waitFor());
    }

    /** Kills the JVM, and lets a process guard report that. */
    @Override
    public void close() throws IOException {
        jvm().ifPresent(ProcessHandle::destroyForcibly);
        toLeasehold.mend();
        process.onExit().completeOnTimeout(process, 10, TimeUnit.SECONDS).join();
        process.descendants().forEach(ProcessHandle::destroyForcibly);
        process.destroyForcibly();
        toLeasehold.close();
        System.out.print(Files.readString(log));
    }

    private Optional<ProcessHandle> jvm() {
        return Stream.concat(Stream.of(process.toHandle()), process.descendants())
                .filter(it -> it.info().command().orElse("").endsWith("/java")).findAny();
    }
}
