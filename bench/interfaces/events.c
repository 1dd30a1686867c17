/* The jobs through the C library in an event loop, in which no call blocks. */
#include "job.h"

typedef struct {
    char key[KEY_SIZE];
    int step;
    int awaited; /* the events that must come before the lock is released */
    leasehold_session session;
    leasehold_lock lock;
    leasehold_watch watch;
    leasehold_call call;
} task;

static long items;
static int running;

static void acquire(task *it) {
    char key[2 * KEY_SIZE];
    leasehold_options options = leasehold_default_options();
    options.user = it;
    options.min_hold_ms = job.feature == MIN_HOLD ? MIN_HOLD_MS : 0;
    snprintf(key, sizeof key, job.feature == MIN_HOLD ? "%s/%d" : "%s", it->key, it->step);
    it->awaited = job.feature == WATCH ? 2 : 1;
    it->session = pool;
    if (job.feature == SESSION) MUST(leasehold_session_open, client, TTL_MS, &it->session);
    MUST(leasehold_begin, it->session, key, LEASEHOLD_FOREVER, &options, &it->lock);
}

/* Begins the task's next step, or ends the task. */
static void go_on(task *it) {
    if (job.feature == VALUE && it->step == job.steps) {
        MUST(leasehold_begin_release, it->lock, it, &it->call);
    } else if (it->step >= job.steps) {
        if (job.feature == WATCH) MUST(leasehold_watch_end, it->watch);
        running--;
    } else if (job.feature == GET) {
        MUST(leasehold_begin_get, client, it->key, 0, it, &it->call);
    } else if (job.feature == LIST) {
        MUST(leasehold_begin_list, client, it->key, NULL, 0, 0, it, &it->call);
    } else if (job.feature == VALUE) {
        MUST(leasehold_begin_set_value, it->lock, value, (size_t)job.size, it, &it->call);
    } else {
        acquire(it);
    }
}

static void use_lock(task *it) {
    if (job.feature == VALUE) return go_on(it);
    if (job.feature != SESSION) {
        MUST(leasehold_begin_release, it->lock, it, &it->call);
        return;
    }
    MUST(leasehold_begin_session_close, it->session, it, &it->call);
    leasehold_release(it->lock, 0, NULL);
}

static void handle(const leasehold_event *event, void *unused) {
    task *it = event->user;
    const leasehold_answer *answer;
    (void)unused;
    switch (event->kind) {
    case LEASEHOLD_EVENT_GRANTED:
    case LEASEHOLD_EVENT_HELD:
        if (--it->awaited == 0) use_lock(it);
        break;
    case LEASEHOLD_EVENT_COMPLETE:
        go_on(it);
        break;
    case LEASEHOLD_EVENT_ANSWERED:
        MUST(leasehold_await_call, it->call, 0, &answer);
        items += job.feature == GET || job.feature == LIST ? (long)answer->claims_len : it->step < job.steps;
        MUST(leasehold_call_end, it->call);
        it->step++;
        go_on(it);
        break;
    case LEASEHOLD_EVENT_FAILED:
    case LEASEHOLD_EVENT_WATCH_FAILED:
        fprintf(stderr, "%s\n", leasehold_strerror(event->code));
        exit(1);
    }
}

static long run(void) {
    task *tasks = calloc((size_t)job.tasks, sizeof *tasks);
    items = 0;
    for (running = 0; running < job.tasks; running++) {
        task *it = &tasks[running];
        key_of(running, it->key);
        if (job.feature == WATCH) MUST(leasehold_watch_key, client, it->key, NULL, 0, it, &it->watch);
        else if (job.feature == VALUE) acquire(it);
        else go_on(it);
    }
    while (running > 0) MUST(leasehold_dispatch, client, LEASEHOLD_FOREVER, handle, NULL);
    free(tasks);
    return items;
}

int main(void) { return serve(run); }
