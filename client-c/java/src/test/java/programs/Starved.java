package programs;

import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import leasehold.Change;
import leasehold.Client;
import leasehold.Lock;
import leasehold.Watch;

/**
 * Waits for a report while it has no heap, or cannot start threads.
 * Usage: {@code Starved heap|threads grant|loss|virtual|group KEY}. A line of input begins the
 * shortage.
 */
final class Starved {
    private static final long PATIENCE_NANOS = 30_000_000_000L;
    private static final long POLL_NANOS = 100_000_000;

    private static String resource;
    private static Object[] ballast;
    private static volatile boolean hasHeard;
    private static volatile boolean hasFailed;

    public static void main(String[] args) throws Exception {
        resource = args[0];
        try (var client = Client.builder().ttl(Duration.ofSeconds(10)).connect()) {
            switch (args[1]) {
                case "grant" -> awaitGrants(client, args[2]);
                case "loss" -> awaitLoss(client, args[2]);
                case "virtual" -> awaitLossBesideAVirtualThread(client, args[2]);
                default -> awaitLeaving(client, args[2]);
            }
        }
    }

    private static void awaitGrants(Client client, String key) throws Exception {
        var future = client.lockAsync(key + "/future");
        Thread waiter = start(() -> hasHeard = client.lock(key + "/thread").isHeld());
        awaitParked(waiter);
        starveUntil(() -> hasHeard && future.isDone());
        future.getNow(null).check();
    }

    private static void awaitLoss(Client client, String key) throws Exception {
        Watch<Change> watch = client.watch(key + "/watched");
        while (watch.take().cursor().isEmpty()) {
            // Changes are reported from the first cursor on.
        }
        Lock lock = client.lock(key + "/held");
        var lost = lock.whenLost();
        // This stage takes a thread for good, which must not cost the interrupt.
        lost.thenRun(() -> {
            while (true) {
                LockSupport.park();
            }
        });
        workUntilInterrupted(lock);
        starveUntil(() -> hasHeard && lost.isDone());
        System.out.println(nextOfAKey(watch) + " " + nextOfAKey(watch));
        System.out.println("code " + lost.getNow(null).code());
    }

    private static void awaitLossBesideAVirtualThread(Client client, String key) throws Exception {
        var waiter = new FutureTask<>(() -> client.lock(key + "/thread").call(Lock::token));
        var startVirtualThread = Thread.class.getMethod("startVirtualThread", Runnable.class);
        awaitParked((Thread) startVirtualThread.invoke(null, waiter));
        workUntilInterrupted(client.lock(key + "/held"));
        starveUntil(() -> hasHeard);
        System.in.read();
    }

    private static void workUntilInterrupted(Lock lock) throws InterruptedException {
        awaitParked(start(() -> lock.call(held -> {
            while (!Thread.currentThread().isInterrupted()) {
                LockSupport.park();
            }
            hasHeard = true;
            return null;
        })));
    }

    private static void awaitLeaving(Client client, String name) throws Exception {
        var working = new CountDownLatch(1);
        Thread worker = start(() -> {
            client.group(name, 2).run(partition -> {
                working.countDown();
                while (!partition.isStopping()) {
                    LockSupport.parkNanos(POLL_NANOS);
                }
            });
            return null;
        });
        working.await();
        awaitParked(worker);
        starveUntil(() -> hasFailed);
        System.out.println(client.list(name).size() + " keys");
    }

    private static void starveUntil(BooleanSupplier condition) throws Exception {
        boolean lacksHeap = resource.equals("heap");
        var out = new FileOutputStream(FileDescriptor.out);
        byte[] starved = "starved\n".getBytes();
        // Links what is used during the shortage.
        boolean isMet = condition.getAsBoolean();
        out.write(starved, 0, 0);
        LockSupport.parkNanos(1);
        System.in.read();

        long start = System.nanoTime();
        if (lacksHeap) {
            fillHeap();
        } else {
            useUpThreads();
        }
        out.write(starved, 0, starved.length);
        while (!isMet && System.nanoTime() - start < PATIENCE_NANOS) {
            LockSupport.parkNanos(POLL_NANOS);
            if (lacksHeap) {
                fillHeap();
            }
            isMet = condition.getAsBoolean();
        }
        ballast = null;
        if (!lacksHeap) {
            limitAddressSpace("unlimited");
        }
        if (!isMet) {
            Thread.getAllStackTraces().forEach((thread, frames) ->
                    System.err.println(thread.getName() + ": " + Arrays.toString(frames)));
        }
        System.out.println("heard " + isMet);
    }

    private static void fillHeap() {
        for (int size = ballast == null ? 1 << 16 : 1; size > 0; size /= 16) {
            try {
                while (true) {
                    var more = new Object[size];
                    more[0] = ballast;
                    ballast = more;
                }
            } catch (OutOfMemoryError e) {
                // Smaller pieces may still fit.
            }
        }
    }

    /** Each thread has a stack of 1 GiB. A limit on processes would not apply to root. */
    private static void useUpThreads() throws Exception {
        String status = Files.readString(Path.of("/proc/self/status"));
        long kib = Long.parseLong(status.replaceAll("(?s).*VmSize:\\s*(\\d+).*", "$1"));
        limitAddressSpace(Long.toString(kib * 1024 + (1 << 29)));
        try {
            while (true) {
                start(() -> null);
            }
        } catch (OutOfMemoryError e) {
            // That was the last one.
        }
    }

    private static void limitAddressSpace(String bytes) throws Exception {
        String pid = Long.toString(ProcessHandle.current().pid());
        if (new ProcessBuilder("prlimit", "--pid", pid, "--as=" + bytes + ":").start().waitFor() != 0) {
            throw new IllegalStateException("prlimit has failed");
        }
    }

    /** The thread stays, because its end would free resources. */
    private static Thread start(Callable<?> call) {
        var thread = new Thread(() -> {
            try {
                call.call();
            } catch (Throwable e) {
                hasFailed = true;
            }
            while (true) {
                Thread.interrupted();
                LockSupport.park();
            }
        });
        thread.setDaemon(true);
        thread.start();
        return thread;
    }

    private static void awaitParked(Thread thread) throws InterruptedException {
        while (thread.getState() != Thread.State.WAITING) {
            Thread.sleep(5);
        }
    }

    private static Change.Kind nextOfAKey(Watch<Change> watch) throws InterruptedException {
        Change change = watch.poll(Duration.ofNanos(PATIENCE_NANOS)).orElseThrow();
        return change.key().isEmpty() ? nextOfAKey(watch) : change.kind();
    }
}
