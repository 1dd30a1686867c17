/* Holds a lock while a hot thread spins for several TTLs, and prints what happened.
 *
 *     layout ADDRESS TTL_MS ORDER POLICY HOT_CPU OTHER_CPU
 *
 * ORDER is one of:
 *     open-pin    the hot thread opens the client, and then pins itself and takes the policy
 *     pin-open    it pins itself first
 *     spin-open   the main thread, pinned to OTHER_CPU, opens while the hot thread spins
 *     open-spin   it opens before the hot thread starts
 * A HOT_CPU of -1 is the one on which the hot thread happens to run. */
#include "check.h"

#include <pthread.h>
#include <sched.h>
#include <time.h>
#include <unistd.h>

static const char *address;
static int ttl_ms, policy, hot_cpu, is_spinning, is_open, shares;
static leasehold_client client;
static leasehold_lock lock;
static int64_t spin_until_ms;

static int64_t now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static void pin(int cpu) {
    cpu_set_t one;
    CPU_ZERO(&one);
    CPU_SET(cpu < 0 ? sched_getcpu() : cpu, &one);
    CHECK(sched_setaffinity(0, sizeof one, &one) == 0);
}

static void become_hot(void) {
    struct sched_param priority = {policy == SCHED_FIFO || policy == SCHED_RR ? 10 : 0};
    pin(hot_cpu);
    CHECK(sched_setscheduler(0, policy, &priority) == 0);
}

/* The limit is shorter than the spinning, so an open that waits for the spinner fails. */
static void open_and_lock(void) {
    char key[32];
    int64_t start_ms = now_ms();
    int code = leasehold_open(address, ttl_ms / 2, &client, &error);
    printf("%s after %d ms, ", code ? "refused" : "opened", (int)(now_ms() - start_ms));
    if (code) {
        printf("%s\n", error.text);
        fflush(stdout);
        _exit(0);
    }
    snprintf(key, sizeof key, "layout/%d", (int)getpid());
    lock = lock_of(session_of(client, ttl_ms), key);
    spin_until_ms = now_ms() + ttl_ms * 5 / 2;
    __atomic_store_n(&is_open, 1, __ATOMIC_SEQ_CST);
}

static void spin(void) {
    int64_t give_up_ms = now_ms() + ttl_ms * 4;
    __atomic_store_n(&is_spinning, 1, __ATOMIC_SEQ_CST);
    while (!__atomic_load_n(&is_open, __ATOMIC_SEQ_CST))
        if (now_ms() > give_up_ms) return;
    shares = leasehold_shares_cpu(client);
    while (now_ms() < spin_until_ms && leasehold_remaining_ns(lock) > 0) continue;
}

static void *run_hot(void *unused) {
    become_hot();
    spin();
    return unused;
}

int main(int argc, char **argv) {
    /* In the order of their numbers. */
    const char *policies[] = {"other", "fifo", "rr", "batch", "", "idle"};
    pthread_t hot;
    CHECK(argc == 7);
    const char *order = argv[3];
    address = argv[1], ttl_ms = atoi(argv[2]), hot_cpu = atoi(argv[5]);
    while (strcmp(policies[policy], argv[4]) != 0) CHECK(++policy < 6);

    if (strcmp(order, "open-pin") == 0) {
        open_and_lock();
        run_hot(NULL);
    } else if (strcmp(order, "pin-open") == 0) {
        become_hot();
        open_and_lock();
        spin();
    } else {
        pin(atoi(argv[6]));
        if (strcmp(order, "open-spin") == 0) open_and_lock();
        CHECK(pthread_create(&hot, NULL, run_hot, NULL) == 0);
        while (!__atomic_load_n(&is_spinning, __ATOMIC_SEQ_CST)) usleep(1000);
        if (strcmp(order, "spin-open") == 0) open_and_lock();
        CHECK(pthread_join(hot, NULL) == 0);
    }
    printf("%s, %s\n", shares ? "shared" : "apart", leasehold_remaining_ns(lock) ? "kept" : "lost");
    return 0;
}
