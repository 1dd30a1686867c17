/* A pinned leader that checks its lock before each order. Further copies stand by.
 *
 *     cc -D_GNU_SOURCE -O2 -o pinned pinned.c $(pkg-config --cflags --libs leasehold)
 *     ./pinned CPU
 */
#include <leasehold.h>

#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

/* How fast a leader that died is replaced. */
#define TTL_MS 2000
/* A leader whose loop stands still for this long is stuck. */
#define PROGRESS_MS 1000
/* An order is on its way within this time, or is not sent. */
#define ORDER_NS 5000000

/* A clock stands in for the market: it yields an order every 20 ms. */
static bool has_order(void) {
    static long last;
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    long before = last;
    last = now.tv_nsec / 20000000;
    return last != before;
}

/* Spins for as long as this process leads. No call of the library in here waits. */
static void lead(leasehold_lock leadership) {
    while (leasehold_remaining_ns(leadership) > ORDER_NS) {
        if (has_order()) {
            printf("order with fencing token %llu\n", (unsigned long long)leasehold_token(leadership));
            fflush(stdout);
        }
        leasehold_progress(leadership);
    }
}

static int fail(const char *why) {
    fprintf(stderr, "%s\n", why);
    return 1;
}

int main(int argc, char **argv) {
    leasehold_client client;
    leasehold_session session;
    leasehold_lock leadership;
    leasehold_error error;
    leasehold_options options = leasehold_default_options();
    cpu_set_t cpus;
    if (argc != 2) return fail("usage: pinned CPU");
    CPU_ZERO(&cpus);
    CPU_SET(atoi(argv[1]), &cpus);
    if (sched_setaffinity(0, sizeof cpus, &cpus) != 0) return fail("that CPU is not available");

    /* The library's thread does not inherit this one's CPU. */
    if (leasehold_open_env(NULL, NULL, 0, LEASEHOLD_FOREVER, &client, &error) ||
        leasehold_session_open(client, TTL_MS, &session, &error))
        return fail(error.text);
    if (leasehold_shares_cpu(client))
        return fail("the library's thread needs another CPU: set LEASEHOLD_CPUS");

    options.patient = 1; /* A standby stays one through outages and pauses. */
    options.progress_timeout_ms = PROGRESS_MS;
    fputs("standing by\n", stderr);
    while (!leasehold_acquire(session, "trading/leader", LEASEHOLD_FOREVER, &options, &leadership, &error)) {
        lead(leadership);
        leasehold_release(leadership, 0, NULL);
    }
    return fail(error.text);
}
