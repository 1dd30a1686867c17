import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.function.IntFunction;

/** Reads the jobs of {@code bench interfaces}, and runs their tasks. See bench/src/interfaces/job.rs. */
final class Jobs {
    static final int TTL_SECONDS = 15, MIN_HOLD_SECONDS = 2;

    record Job(String feature, int steps, byte[] value) {}

    /** Starts one task, whose result is its items. */
    interface Start {
        Future<Integer> task(Job job, String key);
    }

    /** Takes the steps of one task, and returns their items. */
    interface Blocking {
        int task(Job job, String key) throws Exception;
    }

    private Jobs() {}

    static Start onThreads(Blocking blocking) {
        return (job, key) -> {
            var task = new FutureTask<>(() -> blocking.task(job, key));
            new Thread(task).start();
            return task;
        };
    }

    /** Takes one step after the other, and adds their items. */
    static CompletableFuture<Integer> chain(Job job, IntFunction<CompletableFuture<Integer>> step) {
        var all = CompletableFuture.completedFuture(0);
        for (int number = 0; number < job.steps(); number++) {
            int own = number;
            all = all.thenCompose(sum -> step.apply(own).thenApply(items -> sum + items));
        }
        return all;
    }

    static void serve(Set<String> features, Start start) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            if (!features.contains(words[0])) {
                System.out.println();
                continue;
            }
            var job = new Job(words[0], Integer.parseInt(words[2]), new byte[Integer.parseInt(words[3])]);
            boolean isCommon = Set.of("queue", "get", "list").contains(job.feature());
            var tasks = new ArrayList<Future<Integer>>();
            long began = System.nanoTime(), items = 0;
            for (int task = 0; task < Integer.parseInt(words[1]); task++) {
                tasks.add(start.task(job, isCommon ? words[4] : words[4] + "/" + task));
            }
            for (var task : tasks) {
                items += task.get();
            }
            System.out.println(System.nanoTime() - began + " " + items);
        }
    }
}
