package leasehold.adapters;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class ManualTest {
    private static final Pattern BLOCK =
            Pattern.compile("```java\n(.*?\nclass (\\w+).*?)```", Pattern.DOTALL);

    @Test
    void theExamplesCompile(@TempDir Path dir) throws IOException {
        var arguments = new ArrayList<>(List.of("-proc:none", "-d", dir.toString()));
        Path page = Path.of(System.getProperty("manual"), "use/spring.md");
        var block = BLOCK.matcher(Files.readString(page));
        assertTrue(block.find(), page.toString());
        do {
            Path source = dir.resolve(block.group(2) + ".java");
            arguments.add(Files.writeString(source, block.group(1)).toString());
        } while (block.find());
        var compiler = ToolProvider.getSystemJavaCompiler();
        assertEquals(0, compiler.run(null, null, null, arguments.toArray(String[]::new)));
    }
}
