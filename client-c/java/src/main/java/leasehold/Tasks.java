package leasehold;

import java.util.concurrent.atomic.AtomicReference;

/** A list of tasks that any thread can add to or empty, without a lock and without allocating. */
final class Tasks {
    /** An action that is allocated before it is needed. It is in at most one list at a time. */
    static final class Task {
        final Runnable action;
        Task next;

        Task(Runnable action) {
            this.action = action;
        }
    }

    private static final Task SEALED = new Task(null);

    private final AtomicReference<Task> newest = new AtomicReference<>();

    /** Returns false if the list is sealed. */
    boolean add(Task task) {
        for (Task last = newest.get(); last != SEALED; last = newest.get()) {
            task.next = last;
            if (newest.compareAndSet(last, task)) {
                return true;
            }
        }
        return false;
    }

    boolean isEmpty() {
        Task last = newest.get();
        return last == null || last == SEALED;
    }

    /** Removes all tasks of a list that is not sealed, and returns the oldest, or null. */
    Task drain() {
        return oldestFirst(newest.getAndSet(null));
    }

    /** Like {@link #drain}, but refuses further tasks. */
    Task seal() {
        return oldestFirst(newest.getAndSet(SEALED));
    }

    void unseal() {
        newest.compareAndSet(SEALED, null);
    }

    private static Task oldestFirst(Task last) {
        Task first = null;
        while (last != null && last != SEALED) {
            Task earlier = last.next;
            last.next = first;
            first = last;
            last = earlier;
        }
        return first;
    }
}
