package leasehold;

import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.SymbolLookup;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Locale;

/** Finds and loads the C library, which then stays loaded until the JVM exits. */
@SuppressWarnings("restricted")
final class Library {
    private static final String INSTALLED = "libleasehold.so.0";

    private Library() {}

    static SymbolLookup load() {
        String override = System.getProperty("leasehold.library");
        if (override != null) {
            return open(Path.of(override).toAbsolutePath().toString(),
                    "Check the system property leasehold.library.");
        }
        String platform = System.getProperty("os.name").toLowerCase(Locale.ROOT) + "-"
                + System.getProperty("os.arch").replace("amd64", "x86_64");
        String resource = "native/" + platform + "/libleasehold.so";
        String remedy = "Set -Djava.io.tmpdir to a writable directory that is not mounted noexec, "
                + "or -Dleasehold.library to the path of an installed " + INSTALLED + ".";
        try (var bundled = Library.class.getResourceAsStream(resource)) {
            if (bundled == null) {
                return open(INSTALLED, "The jar has no library for " + platform
                        + ". Install the C library, or set -Dleasehold.library to its path.");
            }
            // Writing into the file, instead of replacing it, keeps it private to this user.
            Path copy = Files.createTempFile("libleasehold", ".so").toAbsolutePath();
            try {
                Files.write(copy, bundled.readAllBytes());
                return open(copy.toString(), remedy + " The library needs Linux with glibc.");
            } finally {
                Files.delete(copy);
            }
        } catch (IOException e) {
            throw new UnsatisfiedLinkError("Cannot unpack libleasehold (" + e + "). " + remedy);
        }
    }

    private static SymbolLookup open(String file, String remedy) {
        try {
            return SymbolLookup.libraryLookup(file, Arena.global());
        } catch (IllegalArgumentException e) {
            throw new UnsatisfiedLinkError("Cannot load " + file + ". " + remedy);
        }
    }
}
