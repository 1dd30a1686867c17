/* A fault of the library: the program goes on, and learns that its locks are lost. */
#include "check.h"

#include <pthread.h>

static void *wait_for(void *lock) {
    leasehold_error mine;
    int code = leasehold_await(*(leasehold_lock *)lock, LEASEHOLD_FOREVER, &mine);
    CHECK(code == LEASEHOLD_LIBRARY_FAULT);
    return NULL;
}

typedef struct {
    leasehold_client client;
    leasehold_lock waiting;
    int failed;
} requests;

static void break_client(const leasehold_event *event, void *context) {
    requests *all = (requests *)context;
    if (event->kind != LEASEHOLD_EVENT_FAILED || event->source == all->waiting.id) return;
    if (++all->failed > 1) return;
    OK(leasehold_test_fault(all->client, &error));
    FAILS(LEASEHOLD_LIBRARY_FAULT, leasehold_await(all->waiting, LEASEHOLD_FOREVER, &error));
}

/* A fault while a failed request is reported does not report it again. */
static void fault_in_handler(const char *address) {
    leasehold_lock refused;
    requests all;
    memset(&all, 0, sizeof all);
    all.client = connect_to(address);
    leasehold_session first = session_of(all.client, 10000), second = session_of(all.client, 10000);
    OK(leasehold_begin(first, "fault/other", LEASEHOLD_FOREVER, NULL, &all.waiting, &error));
    OK(leasehold_begin(second, "fault/other", 0, NULL, &refused, &error));
    while (leasehold_dispatch(all.client, LEASEHOLD_FOREVER, break_client, &all, &error) == 0)
        continue;
    CHECK(error.code == LEASEHOLD_LIBRARY_FAULT && all.failed == 1);
    FAILS(LEASEHOLD_LIBRARY_FAULT, leasehold_close(all.client, LEASEHOLD_FOREVER, &error));
}

int main(int argc, char **argv) {
    pthread_t thread;
    leasehold_lock waiting, got;
    leasehold_watch watch;
    leasehold_session made;
    heard all;
    CHECK(argc == 2);
    memset(&all, 0, sizeof all);
    leasehold_client client = connect_to(argv[1]), other = connect_to(argv[1]);
    leasehold_session session = session_of(client, 5000), healthy = session_of(other, 10000);
    leasehold_lock lock = lock_of(session, "fault"), theirs = lock_of(healthy, "fault/other");
    OK(leasehold_begin(session, "fault/other", LEASEHOLD_FOREVER, NULL, &waiting, &error));
    OK(leasehold_observe(client, "fault", NULL, &watch, &error));
    hear_until(client, &all, LEASEHOLD_EVENT_LEADER, 1);
    CHECK(pthread_create(&thread, NULL, wait_for, &waiting) == 0);

    OK(leasehold_test_fault(client, &error));
    CHECK(leasehold_remaining_ns(lock) == 0);
    CHECK(pthread_join(thread, NULL) == 0);
    while (leasehold_dispatch(client, LEASEHOLD_FOREVER, hear, &all, &error) == 0) continue;
    CHECK(error.code == LEASEHOLD_LIBRARY_FAULT);
    CHECK(all.count[LEASEHOLD_EVENT_LOST] == 1 && all.count[LEASEHOLD_EVENT_WATCH_FAILED] == 1);
    FAILS(LEASEHOLD_LIBRARY_FAULT, leasehold_session_open(client, 1000, &made, &error));
    FAILS(LEASEHOLD_LIBRARY_FAULT, leasehold_acquire(session, "k", 0, NULL, &got, &error));
    FAILS(LEASEHOLD_LIBRARY_FAULT, leasehold_await(lock, LEASEHOLD_FOREVER, &error));
    FAILS(LEASEHOLD_LIBRARY_FAULT, leasehold_release(lock, LEASEHOLD_FOREVER, &error));
    FAILS(LEASEHOLD_LIBRARY_FAULT, leasehold_close(client, LEASEHOLD_FOREVER, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_close(client, LEASEHOLD_FOREVER, &error));

    /* Nothing renews the lost lock, so its next holder gets it. Other clients are as before. */
    CHECK(leasehold_remaining_ns(theirs) > 0);
    got = lock_of(healthy, "fault");
    OK(leasehold_release(got, LEASEHOLD_FOREVER, &error));
    fault_in_handler(argv[1]);
    OK(leasehold_close(other, LEASEHOLD_FOREVER, &error));
    return 0;
}
