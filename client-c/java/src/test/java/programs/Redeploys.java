package programs;

import java.lang.ref.WeakReference;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/**
 * Deploys an application several times, each before the last one stops, and prints what is left.
 * Usage: {@code Redeploys JAR CLASSES KEY}.
 */
final class Redeploys {
    private static final int DEPLOYMENTS = 4;
    private static final long PATIENCE_NANOS = 30_000_000_000L;

    public static void main(String[] args) throws Exception {
        var path = new URL[] {Path.of(args[0]).toUri().toURL(), Path.of(args[1]).toUri().toURL()};
        var loaders = deploy(path, args[2]);
        long start = System.nanoTime();
        while ((!loaders.isEmpty() || libraries() > 1)
                && System.nanoTime() - start < PATIENCE_NANOS) {
            System.gc();
            Thread.sleep(100);
            loaders.removeIf(loader -> loader.refersTo(null));
        }
        System.out.println(loaders.size() + " loaders, " + libraries() + " libraries");
    }

    private static List<WeakReference<ClassLoader>> deploy(URL[] path, String key)
            throws Exception {
        var loaders = new ArrayList<WeakReference<ClassLoader>>();
        Runnable stop = () -> {};
        for (int i = 0; i < DEPLOYMENTS; i++) {
            var loader = new URLClassLoader(path, ClassLoader.getPlatformClassLoader());
            loaders.add(new WeakReference<>(loader));
            Thread.currentThread().setContextClassLoader(loader);
            Object next = loader.loadClass("programs.Application").getConstructor(String.class)
                    .newInstance(key);
            stop.run();
            stop = (Runnable) next;
        }
        stop.run();
        Thread.currentThread().setContextClassLoader(null);
        return loaders;
    }

    /** Counts the mapped copies of the C library and of the shim. */
    private static long libraries() throws Exception {
        return Files.readAllLines(Path.of("/proc/self/maps")).stream()
                .filter(line -> line.contains("libleasehold"))
                .map(line -> line.substring(line.indexOf('/'))).distinct().count();
    }
}
