package leasehold;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;

/** Class loaders, relocation, and native libraries outside the jar. */
@Execution(ExecutionMode.CONCURRENT)
final class LoadingTest extends Fixture {
    private static final String LIBRARY = "libleasehold.so";
    private static final String SHIM = "libleasehold_jni.so";

    @TempDir
    Path directory;

    @Test
    void redeploysLeaveNoLoaderAndOneLibrary() throws Exception {
        assertRedeploys(List.of());
    }

    @Test
    void loadersShareAChosenLibraryWithoutATemporaryDirectory() throws Exception {
        extract(LIBRARY, "chosen-" + LIBRARY);
        assertRedeploys(List.of(), "-Dleasehold.library=" + directory.resolve("chosen-" + LIBRARY),
                "-Djava.io.tmpdir=" + directory.resolve("missing"));
    }

    @Test
    void aJarForAnotherMachineUsesTheInstalledLibrary() throws Exception {
        extract(LIBRARY, LIBRARY + ".0");
        extract(SHIM, SHIM);
        var environment = List.of("env", "LD_LIBRARY_PATH=" + directory);
        assertRedeploys(environment, "-Dos.arch=another");
    }

    @Test
    void worksWhenRelocated() throws Exception {
        Path source = directory.resolve("Relocated.java");
        Files.writeString(source, """
                import shaded.leasehold.testing.TestNode;

                class Relocated {
                    public static void main(String[] args) throws Exception {
                        System.setProperty("leasehold.library", "/missing");
                        try {
                            shaded.leasehold.Client.connect();
                        } catch (UnsatisfiedLinkError e) {
                            System.out.println(e.getMessage().replaceAll(".*property ", ""));
                        }
                        System.clearProperty("leasehold.library");
                        try (var node = TestNode.start(); var lock = node.client().lock("a")) {
                            System.out.println(node.client().list("").get(0).key());
                            System.out.println(node.client().observe("b").take());
                        }
                    }
                }
                """);
        // TestNode must find the server under its true name.
        var environment = List.of("env", "-u", "LEASEHOLDD",
                "PATH=" + Path.of(System.getenv("LEASEHOLDD")).getParent());
        try (var child =
                Child.start(environment, System.getProperty("relocated"), source.toString())) {
            assertEquals(List.of("leasehold.library.", "a", "Vacant[]"),
                    child.process().inputReader().lines().toList());
        }
    }

    private void assertRedeploys(List<String> wrapper, String... options) throws Exception {
        var arguments = new ArrayList<>(List.of(options));
        arguments.addAll(List.of("programs.Redeploys", Child.JAR, Child.CLASSES, key));
        try (var child = Child.start(wrapper, Child.CLASSES, arguments.toArray(String[]::new))) {
            assertEquals("0 loaders, 1 libraries", child.awaitLine("loaders"));
        }
    }

    private void extract(String name, String as) throws Exception {
        try (var jar = FileSystems.newFileSystem(Path.of(Child.JAR));
                var files = Files.walk(jar.getPath("/"))) {
            Path file = files.filter(it -> it.endsWith(name)).findFirst().orElseThrow();
            Files.copy(file, directory.resolve(as));
        }
    }
}
