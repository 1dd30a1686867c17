/* Reads the jobs of `bench interfaces`, and reports them. See bench/src/interfaces/job.rs. */
#include <leasehold.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { TTL_MS = 15000, MIN_HOLD_MS = 2000, KEY_SIZE = 256 };
enum { LOCK, QUEUE, GET, LIST, VALUE, MIN_HOLD, SESSION, WATCH, OTHER };

static struct {
    int feature, tasks, steps, size;
    char key[KEY_SIZE / 2];
} job;
static leasehold_client client;
static leasehold_session pool;
static char value[4096];

/* Calls a function without its last argument, and exits if it fails. */
#define MUST(function, ...) \
    do { \
        leasehold_error error; \
        if (function(__VA_ARGS__, &error)) fprintf(stderr, #function ": %s\n", error.text), exit(1); \
    } while (0)

static void key_of(int task, char *key) {
    bool is_common = job.feature == QUEUE || job.feature == GET || job.feature == LIST;
    snprintf(key, KEY_SIZE, is_common ? "%s" : "%s/%d", job.key, task);
}

static long long now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* `run` does the present job, and returns its items, or -1 if it lacks the feature. */
static int serve(long (*run)(void)) {
    static const char *const NAMES[] = {"lock", "queue", "get", "list", "value", "min-hold", "session", "watch"};
    char name[16];
    memset(value, 'v', sizeof value);
    MUST(leasehold_open_env, NULL, NULL, 0, LEASEHOLD_FOREVER, &client);
    MUST(leasehold_pool_open, client, TTL_MS, &pool);
    while (scanf("%15s %d %d %d %127s", name, &job.tasks, &job.steps, &job.size, job.key) == 5) {
        for (job.feature = 0; job.feature < OTHER && strcmp(name, NAMES[job.feature]) != 0;) job.feature++;
        long long began = now_ns();
        long items = job.feature == OTHER ? -1 : run();
        if (items >= 0) printf("%lld %ld", now_ns() - began, items);
        puts("");
        fflush(stdout);
    }
    return leasehold_close(client, 5000, NULL);
}
