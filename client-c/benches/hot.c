/* Prints, in nanoseconds, the mean time of each call of a hot loop. Then the median and the 99.9th
 * percentile of starting a release, while another thread keeps the client busy with 256 requests.
 *
 *     hot CLUSTER-ADDRESS */
#include <leasehold.h>

#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <unistd.h>

#include "timing.h"

enum { CALLS = 2000000, RELEASES = 20000, BATCH = 100, IN_FLIGHT = 256 };

static leasehold_client client;
static leasehold_session session;

static void check(int code) {
    if (code == 0) return;
    fprintf(stderr, "%s\n", leasehold_strerror(code));
    exit(1);
}

static void begin_next(void) {
    static unsigned number;
    char key[32];
    leasehold_lock lock;
    snprintf(key, sizeof key, "busy/%u", number++);
    leasehold_begin(session, key, LEASEHOLD_FOREVER, NULL, &lock, NULL);
}

static void cycle(const leasehold_event *event, void *context) {
    (void)context;
    if (event->kind != LEASEHOLD_EVENT_GRANTED || event->key[0] != 'b') return;
    /* This fails once the client is closed. */
    if (leasehold_release((leasehold_lock){event->source}, 0, NULL) == 0) begin_next();
}

static void *keep_busy(void *unused) {
    for (int n = 0; n < IN_FLIGHT; n++) begin_next();
    while (leasehold_dispatch(client, 100, cycle, NULL, NULL) == 0) continue;
    return unused;
}

#define PRINT_MEAN(call) \
    do { \
        int64_t before = now_ns(); \
        for (int n = 0; n < CALLS; n++) call; \
        printf("%lld ", (long long)(now_ns() - before) / CALLS); \
    } while (0)

int main(int argc, char **argv) {
    static int64_t took_ns[RELEASES];
    leasehold_options options = leasehold_default_options();
    leasehold_lock lock, locks[BATCH];
    pthread_t busy;
    if (argc != 2) return 2;
    options.progress_timeout_ms = 600000;
    check(leasehold_open(argv[1], LEASEHOLD_FOREVER, &client, NULL));
    check(leasehold_session_open(client, 60000, &session, NULL));
    check(leasehold_acquire(session, "hot", LEASEHOLD_FOREVER, &options, &lock, NULL));
    PRINT_MEAN(leasehold_remaining_ns(lock));
    PRINT_MEAN(leasehold_progress(lock));
    PRINT_MEAN(leasehold_wanted(lock));
    PRINT_MEAN(leasehold_dispatch(client, 0, cycle, NULL, NULL));

    check(pthread_create(&busy, NULL, keep_busy, NULL));
    /* Otherwise the tail shows how long other threads had the processor. */
    const struct sched_param real_time = {10};
    if (sched_setscheduler(0, SCHED_FIFO, &real_time) != 0) perror("no real-time priority");
    for (int done = 0; done < RELEASES; done += BATCH) {
        for (int n = 0; n < BATCH; n++) {
            char key[32];
            snprintf(key, sizeof key, "hot/%d", done + n);
            check(leasehold_begin(session, key, LEASEHOLD_FOREVER, NULL, &locks[n], NULL));
        }
        for (int n = 0; n < BATCH; n++) check(leasehold_await(locks[n], LEASEHOLD_FOREVER, NULL));
        for (int n = 0; n < BATCH; n++) {
            int64_t before = now_ns();
            check(leasehold_release(locks[n], 0, NULL));
            took_ns[done + n] = now_ns() - before;
            usleep(20);
        }
    }
    qsort(took_ns, RELEASES, sizeof *took_ns, ascending);
    printf("%lld %lld\n", (long long)took_ns[RELEASES / 2], (long long)took_ns[RELEASES / 1000 * 999]);
    fflush(stdout);
    leasehold_close(client, 5000, NULL);
    return 0;
}
