/* leasehold_wanted, leasehold_await_wanted and their event. */
#include "check.h"

#include <pthread.h>
#include <unistd.h>

typedef struct {
    pthread_t thread;
    leasehold_lock lock;
    int code;
} listener;

static void *wait_until_wanted(void *argument) {
    listener *it = (listener *)argument;
    it->code = leasehold_await_wanted(it->lock, LEASEHOLD_FOREVER, NULL);
    return NULL;
}

static void start(listener *it, leasehold_lock lock) {
    it->lock = lock;
    CHECK(pthread_create(&it->thread, NULL, wait_until_wanted, it) == 0);
    usleep(20000);
}

static int outcome(listener *it) {
    CHECK(pthread_join(it->thread, NULL) == 0);
    return it->code;
}

/* Whether the lock's handle was ended. The code depends on how far the thread had come. */
static bool was_ended(listener *it) {
    int code = outcome(it);
    return code == LEASEHOLD_CANCELLED || code == LEASEHOLD_BAD_HANDLE || code == LEASEHOLD_NOT_OWNER;
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    leasehold_client client = connect_to(argv[1]), other = connect_to(argv[1]);
    leasehold_session session = session_of(client, 60000), rival = session_of(other, 60000);
    static heard all;
    listener it;

    leasehold_lock lock = lock_of(session, "wanted/a"), next;
    CHECK(!leasehold_wanted(lock));
    FAILS(LEASEHOLD_PENDING, leasehold_await_wanted(lock, 20, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_await_wanted(lock, -2, &error));
    start(&it, lock);
    OK(leasehold_begin(rival, "wanted/a", LEASEHOLD_FOREVER, NULL, &next, &error));
    CHECK(!leasehold_wanted(next));
    FAILS(LEASEHOLD_NOT_OWNER, leasehold_await_wanted(next, 0, &error));
    CHECK(outcome(&it) == 0 && leasehold_wanted(lock));
    hear_until(client, &all, LEASEHOLD_EVENT_WANTED, 1);
    CHECK(all.source == lock.id && all.code == 0 && all.token == leasehold_token(lock));
    CHECK(strcmp(all.key, "wanted/a") == 0);
    OK(leasehold_release(lock, 0, &error));
    CHECK(leasehold_wanted(lock));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_await_wanted(lock, 0, &error));
    OK(leasehold_await(next, LEASEHOLD_FOREVER, &error));

    /* A request for the second of two keys, made before the holder listens. */
    leasehold_want wants[] = {{"{wanted}/b", 0, 0, 0, 0}, {"{wanted}/c", 0, 0, 0, 0}};
    OK(leasehold_acquire_all(session, wants, 2, LEASEHOLD_FOREVER, NULL, &lock, &error));
    OK(leasehold_request_release(other, "{wanted}/c", leasehold_token(lock) + 1, "test", 0,
                                 LEASEHOLD_FOREVER, &error));
    OK(leasehold_await_wanted(lock, LEASEHOLD_FOREVER, &error));
    OK(leasehold_release(lock, 0, &error));

    /* A loss is reported as a loss only. */
    start(&it, lock_of(session, "wanted/d"));
    OK(leasehold_session_close(session, LEASEHOLD_FOREVER, &error));
    CHECK(outcome(&it) == LEASEHOLD_SESSION_CLOSED && leasehold_wanted(it.lock));
    hear_until(client, &all, LEASEHOLD_EVENT_LOST, 1);
    CHECK(all.count[LEASEHOLD_EVENT_WANTED] == 1);

    /* A partition is wanted when it is to move. */
    leasehold_group group;
    OK(leasehold_join(client, "wanted", 1, 60000, 0, NULL, LEASEHOLD_FOREVER, &group, &error));
    hear_until(client, &all, LEASEHOLD_EVENT_PARTITION, 1);
    lock.id = all.source;
    FAILS(LEASEHOLD_PENDING, leasehold_await_wanted(lock, 20, &error));
    OK(leasehold_leave(group, &error));
    OK(leasehold_await_wanted(lock, LEASEHOLD_FOREVER, &error));
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));

    start(&it, next);
    OK(leasehold_release(next, 0, &error));
    CHECK(was_ended(&it));
    start(&it, lock_of(rival, "wanted/e"));
    lock = lock_of(rival, "wanted/f");
    leasehold_outlast_close(lock);
    OK(leasehold_close(other, LEASEHOLD_FOREVER, &error));
    FAILS(LEASEHOLD_SESSION_CLOSED, leasehold_await_wanted(lock, 0, &error));
    /* The listener uses the lock, unless it had not come that far. */
    CHECK(was_ended(&it) || it.code == LEASEHOLD_SESSION_CLOSED);
    return 0;
}
