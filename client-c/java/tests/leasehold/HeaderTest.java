package leasehold;

import static java.lang.foreign.ValueLayout.ADDRESS;
import static java.lang.foreign.ValueLayout.JAVA_INT;
import static java.lang.foreign.ValueLayout.JAVA_LONG;

import java.lang.foreign.MemoryLayout;
import java.lang.reflect.Modifier;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Compares the Java declarations with {@code leasehold.h}. */
final class HeaderTest extends Suite {
    private static final String HEADER = System.getProperty("header");

    public void matchesStructsAndConstants() throws Exception {
        var facts = new ArrayList<String>();
        for (var layout : Struct.Layout.values()) {
            String type = cName(layout);
            facts.add("sizeof(%s) == %s".formatted(type, layout.size));
            layout.fields.forEach((name, field) -> {
                facts.add("offsetof(%s, %s) == %s".formatted(type, name, field.offset()));
                facts.add("sizeof((%s *)0)->%s == %s".formatted(type, name, field.size()));
            });
        }
        for (Class<?> type : List.of(Failure.class, Event.class)) {
            String prefix = type == Event.class ? "LEASEHOLD_EVENT_" : "LEASEHOLD_";
            for (var field : type.getDeclaredFields()) {
                if (Modifier.isStatic(field.getModifiers()) && field.getInt(null) > 0) {
                    facts.add(prefix + field.getName() + " == " + field.getInt(null));
                }
            }
        }
        var gcc = new ProcessBuilder("gcc", "-fsyntax-only", "-include", HEADER, "-xc", "-")
                .redirectError(ProcessBuilder.Redirect.INHERIT).start();
        try (var source = gcc.outputWriter()) {
            for (String fact : facts) {
                source.write("_Static_assert(%s, \"%<s\");\n".formatted(fact));
            }
        }
        equal(0, gcc.waitFor());
    }

    public void matchesFunctions() throws Exception {
        String header = Files.readString(Path.of(HEADER));
        for (Native function : Native.values()) {
            var found = Pattern.compile("\nint " + cName(function) + "\\(([^)]*)").matcher(header);
            check(found.find());
            var declared = Stream.of(found.group(1).split(",")).map(HeaderTest::layout).toList();
            equal(Map.of(function, declared), Map.of(function, List.of(function.parameters)));
        }
    }

    public void survivesAnErrorInAnUpcall() {
        var upcall = new Upcall(Struct.Layout.KEY, _ -> {
            throw new OutOfMemoryError();
        });
        fails(OutOfMemoryError.class,
                () -> upcall.passTo(Native.GET, client.handle, key, 0, Native.FOREVER));
    }

    private static MemoryLayout layout(String parameter) {
        if (parameter.matches("(?s).*(\\*|_handler).*") && !parameter.endsWith("user")) {
            return ADDRESS;
        }
        return parameter.contains("32_t") ? JAVA_INT : JAVA_LONG;
    }

    private static String cName(Enum<?> constant) {
        return "leasehold_" + constant.name().toLowerCase(Locale.ROOT);
    }
}
