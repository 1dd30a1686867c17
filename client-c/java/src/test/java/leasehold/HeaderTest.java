package leasehold;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.reflect.Modifier;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.junit.jupiter.api.Test;

/** Compares Java's constants with {@code leasehold.h}. The C compiler checks all else in the shim. */
final class HeaderTest {
    private static final Path HEADER = Path.of("../include/leasehold.h");

    @Test
    void hasTheCodesAndEventsOfTheHeader() throws Exception {
        Map<String, Integer> declared = Pattern.compile("LEASEHOLD_(\\w+) = (\\d+)")
                .matcher(Files.readString(HEADER)).results()
                .collect(Collectors.toMap(it -> it.group(1), it -> Integer.valueOf(it.group(2))));
        for (var type : Map.of(ErrorCode.class, "", Event.class, "EVENT_").entrySet()) {
            for (var field : type.getKey().getDeclaredFields()) {
                if (Modifier.isStatic(field.getModifiers()) && field.getInt(null) > 0) {
                    String name = type.getValue() + field.getName();
                    assertEquals(declared.get(name), field.getInt(null), name);
                }
            }
        }
    }

    @Test
    void hasTheVersionOfTheHeader() throws Exception {
        String line = "#define LEASEHOLD_VERSION \"" + System.getProperty("version") + "\"";
        assertTrue(Files.readAllLines(HEADER).contains(line), line);
    }
}
