package leasehold.adapters;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;
import java.util.spi.ToolProvider;
import leasehold.shedlock.LeaseholdLockProvider;
import leasehold.spring.LeaseholdLockRegistry;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.Test;

/** What applications of the last release rely on. The files in {@code golden} are frozen. */
class ReleasedTest extends Fixture {
    /** A class in the output of javap: its name, and its members. */
    private static final Pattern CLASS = Pattern.compile("(?:class|interface) (\\S+)[^}]*");

    @Test
    void everyDeclarationRemains() throws IOException {
        var declarations = Files.readString(Path.of("golden", "d7bb92dc", "java-api.txt"));
        var classes = CLASS.matcher(declarations).results().toList();
        assertFalse(classes.isEmpty());
        for (var released : classes) {
            var current = new StringWriter();
            var out = new PrintWriter(current);
            ToolProvider.findFirst("javap").orElseThrow().run(out, out, "-protected", "-constants",
                    "-cp", System.getProperty("java.class.path"), released.group(1));
            // Each interface counts by itself, so that a class can gain further ones.
            var missing = new ArrayList<>(List.of(released.group().split("\\s*(\n|\\{|,| implements )\\s*")));
            missing.removeIf(current.toString()::contains);
            assertEquals(List.of(), missing, released.group(1));
        }
    }

    /** Instances of two releases exclude each other only if they derive the same keys. */
    @Test
    void namesHaveTheSameKeys() throws Exception {
        try (var provider = new LeaseholdLockProvider(settings(node), prefix);
                var registry = new LeaseholdLockRegistry(settings(node), prefix)) {
            var job = provider.lock(new LockConfiguration(Instant.now(), "job", LONG, LONG)).orElseThrow();
            assertTrue(isTaken("job") && isTaken("job#at-least"));
            job.unlock();
            assertTrue(registry.executeLocked("short", () -> isTaken("short")));
            assertTrue(registry.executeLocked("é".repeat(300), () -> isTaken("4bf78d5b-fde0-3653-8964-234b60ced94a")));
        }
    }
}
