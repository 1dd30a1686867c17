package leasehold;

import java.io.File;
import java.io.IOException;
import java.io.OutputStream;
import java.net.URL;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.stream.Stream;
import java.util.zip.CRC32;
import java.util.zip.CheckedOutputStream;

/**
 * Loads the shim, once for each class loader, and the C library, once for the process.
 *
 * <p>A build that relocates this package also rewrites every string that begins with the package's
 * name. So no string that matters begins with it.
 */
final class Library {
    private static final String NAME = "libleasehold";
    private static final String INSTALLED = NAME + ".so.0";
    private static final String SHIM = NAME + "_jni.so";
    private static final String PATH_PROPERTY = NAME.substring("lib".length()) + ".library";
    /** Tells the shim the name of {@link Native}. As a constant, it is one object in the JVM. */
    private static final String CLASS_PROPERTY = NAME + ".jni.class";
    private static final String MACHINE = System.getProperty("os.arch").replace("amd64", "x86_64");
    private static final String PLATFORM =
            System.getProperty("os.name").toLowerCase(Locale.ROOT) + "-" + MACHINE;
    private static final String REMEDY = "Set -Djava.io.tmpdir to a writable directory that is not "
            + "mounted noexec, or install the C library and set -D" + PATH_PROPERTY
            + " to the path of its " + INSTALLED + ". The library needs Linux with glibc.";

    private static boolean hasShim;
    private static boolean isLinked;

    private interface Loader {
        void load(Path file) throws IOException;
    }

    private Library() {}

    /** Links the methods of {@link Native}, or throws an {@link UnsatisfiedLinkError}. */
    static void load() {
        // Other class loaders use the same property, and look for the same copy.
        synchronized (CLASS_PROPERTY) {
            String property = System.getProperty(PATH_PROPERTY);
            Path chosen = property == null ? null : Path.of(property).toAbsolutePath();
            try {
                if (!hasShim) {
                    loadShim(chosen);
                    hasShim = true;
                }
                if (!isLinked) {
                    linkLibrary(chosen);
                    isLinked = true;
                }
            } catch (IOException e) {
                throw new UnsatisfiedLinkError("Cannot unpack " + NAME + " (" + e + "). " + REMEDY);
            }
        }
    }

    /** Prefers a copy, because only one class loader can load each file. */
    private static void loadShim(Path chosen) throws IOException {
        Path installed = findInstalledShim(chosen);
        URL bundled = bundled(SHIM);
        if (bundled == null && installed == null) {
            throw new UnsatisfiedLinkError("The jar has no library for " + PLATFORM + ". Install "
                    + "the C library, with " + SHIM + " in a directory of java.library.path.");
        }
        URL shim = bundled != null ? bundled : installed.toUri().toURL();
        Loader copyInto = directory -> loadCopy(shim, directory, SHIM, Library::bind);
        var problems = new ArrayList<String>();
        boolean isLoaded = succeeds(copyInto, temporaryDirectory(), problems)
                || succeeds(Library::bind, installed, problems);
        // A program that chooses its library may do so because it has no temporary directory.
        if (!isLoaded && chosen != null) {
            isLoaded = succeeds(copyInto, chosen.getParent(), problems)
                    || succeeds(copyInto, Path.of(System.getProperty("user.home")), problems);
        }
        if (!isLoaded) {
            throw new UnsatisfiedLinkError("Cannot load " + SHIM + " " + problems + ". " + REMEDY);
        }
    }

    private static Path findInstalledShim(Path chosen) {
        String searched = System.getProperty("java.library.path", "");
        var directories = new ArrayList<>(List.of(searched.split(File.pathSeparator)));
        // Not every JDK searches the directories that the system's linker does.
        directories.addAll(List.of("/usr/local/lib", "/usr/lib/" + MACHINE + "-linux-gnu"));
        return Stream.concat(
                        Stream.ofNullable(chosen).map(library -> library.resolveSibling(SHIM)),
                        directories.stream().filter(it -> !it.isEmpty()).map(it -> Path.of(it, SHIM)))
                .filter(Files::isRegularFile).findFirst().orElse(null);
    }

    private static boolean succeeds(Loader loader, Path path, List<String> problems) {
        try {
            if (path != null) {
                loader.load(path.toAbsolutePath());
                return true;
            }
        } catch (IOException | UnsatisfiedLinkError e) {
            problems.add(e.toString());
        }
        return false;
    }

    @SuppressWarnings("restricted") // The manual asks for --enable-native-access.
    private static void bind(Path shim) {
        System.setProperty(CLASS_PROPERTY, Native.class.getName().replace('.', '/'));
        try {
            System.load(shim.toString());
        } finally {
            System.clearProperty(CLASS_PROPERTY);
        }
    }

    private static void linkLibrary(Path chosen) throws IOException {
        if (chosen != null) {
            link(chosen.toString(), "Check the system property " + PATH_PROPERTY + ".");
            return;
        }
        URL library = bundled(NAME + ".so");
        if (library == null) {
            link(INSTALLED, "The jar has no library for " + PLATFORM
                    + ". Install the C library, or set -D" + PATH_PROPERTY + " to its path.");
            return;
        }
        // A copy stays loaded forever, so all class loaders with the same library share one.
        var checksum = new CRC32();
        var discarded = OutputStream.nullOutputStream();
        long size = transfer(library, new CheckedOutputStream(discarded, checksum));
        String name = NAME + "-" + size + "-" + checksum.getValue() + "-";
        byte[] loaded = Native.findLoaded(Text.encode(name));
        if (loaded != null) {
            link(Text.decode(loaded), REMEDY);
        } else {
            loadCopy(library, temporaryDirectory(), name, copy -> link(copy.toString(), REMEDY));
        }
    }

    private static void link(String file, String remedy) {
        byte[] problem = Native.link(Text.encode(file));
        if (problem != null) {
            throw new UnsatisfiedLinkError(
                    "Cannot load " + file + " (" + Text.decode(problem) + "). " + remedy);
        }
    }

    private static void loadCopy(URL content, Path directory, String prefix, Loader loader)
            throws IOException {
        // Writing into the file, instead of replacing it, keeps it private to this user.
        Path copy = Files.createTempFile(directory, prefix, ".so").toAbsolutePath();
        try {
            transfer(content, Files.newOutputStream(copy));
            loader.load(copy);
        } finally {
            Files.delete(copy);
        }
    }

    /** Closes the output, and returns the number of bytes. The library may not fit into the heap. */
    private static long transfer(URL source, OutputStream output) throws IOException {
        try (output) {
            var connection = source.openConnection();
            connection.setUseCaches(false); // The cache would keep the jar open after a redeploy.
            try (var input = connection.getInputStream()) {
                return input.transferTo(output);
            }
        }
    }

    private static Path temporaryDirectory() {
        return Path.of(System.getProperty("java.io.tmpdir"));
    }

    /** Returns null if the jar has no such file for this platform. */
    private static URL bundled(String file) {
        return Library.class.getResource("native/" + PLATFORM + "/" + file);
    }
}
