package leasehold;

import leasehold.Tasks.Task;

/** Something that happens to a lock, and the actions that wait for it. Firing needs no heap. */
final class Signal {
    private final Tasks waiting = new Tasks();
    private final CallbackExecutor executor;

    Signal(CallbackExecutor executor) {
        this.executor = executor;
    }

    /** Has the executor run an action when the signal fires, or now if it has fired. */
    void then(Runnable action) {
        then(new Task(action));
    }

    void then(Task task) {
        if (!waiting.add(task)) {
            executor.submit(task);
        }
    }

    void fire() {
        Task task = waiting.seal();
        while (task != null) {
            Task next = task.next;
            executor.submit(task);
            task = next;
        }
    }

    /** Lets further actions wait for the next firing. */
    void reset() {
        waiting.unseal();
    }
}
