/* A thread that loses its processor just after it has sent a request. The answer then arrives
 * before leasehold_begin returns, and must still be reported as an event. */
#include "check.h"

#include <sys/socket.h>
#include <time.h>

static _Thread_local int must_pause;

/* Replaces libc's function. Pauses once, if this thread has asked for that. */
ssize_t send(int socket, const void *bytes, size_t len, int flags) {
    ssize_t sent = sendto(socket, bytes, len, flags, NULL, 0);
    if (must_pause) {
        const struct timespec pause = {0, 300000000};
        must_pause = 0;
        nanosleep(&pause, NULL);
    }
    return sent;
}

static int begin_one(leasehold_session session, leasehold_lock *lock) {
    return leasehold_begin(session, "{preempted}/key", 0, NULL, lock, &error);
}

static int begin_all(leasehold_session session, leasehold_lock *lock) {
    const leasehold_want want = {.key = "{preempted}/key"};
    return leasehold_begin_all(session, &want, 1, 0, NULL, lock, &error);
}

/* Repeats the request until this thread has sent it, because the library's thread sends some. */
static void a_refusal_is_an_event(leasehold_client client, leasehold_session session,
                                  int (*begin)(leasehold_session, leasehold_lock *)) {
    /* Opens the session first, so that the pause follows the request itself. */
    OK(leasehold_release(lock_of(session, "{preempted}/other"), LEASEHOLD_FOREVER, &error));
    for (must_pause = 1; must_pause;) {
        leasehold_lock lock;
        heard all;
        memset(&all, 0, sizeof all);
        OK(begin(session, &lock));
        hear_until(client, &all, LEASEHOLD_EVENT_FAILED, 1);
        CHECK(all.code == LEASEHOLD_HELD && all.source == lock.id);
    }
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    leasehold_client client = connect_to(argv[1]);
    leasehold_session holder = session_of(client, 10000), rival = session_of(client, 10000), pool;
    OK(leasehold_pool_open(client, 10000, &pool, &error));
    leasehold_lock lock;
    lock_of(holder, "{preempted}/key");

    a_refusal_is_an_event(client, rival, begin_one);
    a_refusal_is_an_event(client, rival, begin_all);
    a_refusal_is_an_event(client, pool, begin_one);

    /* A refusal that needs no answer from the cluster is an error of the call. */
    FAILS(LEASEHOLD_ALREADY_HELD, begin_one(holder, &lock));
    FAILS(LEASEHOLD_ALREADY_HELD, begin_all(holder, &lock));
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));
    return 0;
}
