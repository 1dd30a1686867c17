package leasehold;

import java.io.File;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.List;

/** Another JVM, or its process guard. It has the options of this JVM, and uses the tests' node. */
record Child(Process process) implements AutoCloseable {
    static final String JAR = System.getProperty("jar");
    static final String CLASSES = System.getProperty("testClasses");

    /** Takes further options, a class of the tests or examples, and its arguments. */
    static Child java(String... arguments) throws IOException {
        return start(List.of(), JAR + File.pathSeparator + CLASSES, arguments);
    }

    static Child guardedJava(String... arguments) throws IOException {
        var guard = List.of(System.getProperty("cli"), "guard", "--");
        return start(guard, JAR + File.pathSeparator + CLASSES, arguments);
    }

    static Child start(List<String> wrapper, String classPath, String... arguments)
            throws IOException {
        var command = new ArrayList<>(wrapper);
        command.add(System.getProperty("java.home") + "/bin/java");
        command.addAll(ManagementFactory.getRuntimeMXBean().getInputArguments());
        command.addAll(List.of("-cp", classPath));
        command.addAll(List.of(arguments));
        var builder = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT);
        builder.environment().put("LEASEHOLD_ENDPOINTS", Fixture.node.address());
        return new Child(builder.start());
    }

    /** Returns the next line that contains a text. */
    String awaitLine(String part) {
        return process.inputReader().lines().filter(line -> line.contains(part)).findFirst()
                .orElseThrow(() -> new AssertionError("the JVM ended without printing " + part));
    }

    /** Lets a program go on that waits for input. */
    void proceed() throws IOException {
        process.getOutputStream().write('\n');
        process.getOutputStream().flush();
    }

    @Override
    public void close() {
        process.descendants().forEach(ProcessHandle::destroyForcibly);
        process.destroyForcibly();
    }
}
