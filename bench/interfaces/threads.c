/* The jobs through the blocking calls of the C library, with a thread for each task. */
#include <pthread.h>

#include "job.h"

static void count_holders(const leasehold_key *key, void *items) { *(long *)items += (long)key->holders_len; }

static leasehold_lock acquire(leasehold_session session, const char *key, int64_t min_hold_ms) {
    leasehold_lock lock;
    leasehold_options options = leasehold_default_options();
    options.min_hold_ms = min_hold_ms;
    MUST(leasehold_acquire, session, key, LEASEHOLD_FOREVER, &options, &lock);
    return lock;
}

static void *task(void *number) {
    char key[KEY_SIZE], new_key[2 * KEY_SIZE];
    long items = 0;
    leasehold_session own;
    key_of((int)(intptr_t)number, key);
    leasehold_lock held = job.feature == VALUE ? acquire(pool, key, 0) : (leasehold_lock){0};
    for (int step = 0; step < job.steps; step++) {
        switch (job.feature) {
        case GET:
            MUST(leasehold_get, client, key, 0, LEASEHOLD_FOREVER, count_holders, &items);
            continue;
        case LIST:
            MUST(leasehold_list, client, key, NULL, 0, 0, LEASEHOLD_FOREVER, count_holders, &items);
            continue;
        case VALUE:
            MUST(leasehold_set_value, held, value, (size_t)job.size, LEASEHOLD_FOREVER);
            break;
        case MIN_HOLD:
            snprintf(new_key, sizeof new_key, "%s/%d", key, step);
            MUST(leasehold_release, acquire(pool, new_key, MIN_HOLD_MS), LEASEHOLD_FOREVER);
            break;
        case SESSION:
            MUST(leasehold_session_open, client, TTL_MS, &own);
            leasehold_lock lock = acquire(own, key, 0);
            MUST(leasehold_session_close, own, LEASEHOLD_FOREVER);
            leasehold_release(lock, 0, NULL);
            break;
        default:
            MUST(leasehold_release, acquire(pool, key, 0), LEASEHOLD_FOREVER);
        }
        items++;
    }
    if (job.feature == VALUE) MUST(leasehold_release, held, LEASEHOLD_FOREVER);
    return (void *)(intptr_t)items;
}

static long run(void) {
    if (job.feature == WATCH) return -1; /* A watch has only events. */
    pthread_t threads[job.tasks];
    long items = 0;
    for (int n = 0; n < job.tasks; n++)
        if (pthread_create(&threads[n], NULL, task, (void *)(intptr_t)n)) exit(1);
    for (int n = 0; n < job.tasks; n++) {
        void *own;
        pthread_join(threads[n], &own);
        items += (intptr_t)own;
    }
    return items;
}

int main(void) { return serve(run); }
