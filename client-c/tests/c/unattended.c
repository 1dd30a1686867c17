/* Each way of waiting learns of a loss while the client's thread stands still. */
#include "check.h"

#include <poll.h>
#include <unistd.h>

/* Returns a client whose lock will run out, because its thread stops after 100 ms. */
static leasehold_client stuck(const char *address, const char *key, leasehold_lock *lock) {
    leasehold_client client = connect_to(address);
    *lock = lock_of(session_of(client, 1000), key);
    OK(leasehold_keep_alive(client, 100, &error));
    return client;
}

int main(int argc, char **argv) {
    static heard waiting, polling, spinning;
    leasehold_lock lock;
    CHECK(argc == 2);
    alarm(60);

    leasehold_client client = stuck(argv[1], "waiting", &lock);
    hear_until(client, &waiting, LEASEHOLD_EVENT_LOST, 1);
    CHECK(waiting.code == LEASEHOLD_EXPIRED && leasehold_remaining_ns(lock) == 0);

    client = stuck(argv[1], "polling", &lock);
    struct pollfd readable = {leasehold_fd(client), POLLIN, 0};
    while (polling.count[LEASEHOLD_EVENT_LOST] == 0) {
        CHECK(poll(&readable, 1, -1) == 1);
        OK(leasehold_dispatch(client, 0, hear, &polling, &error));
    }
    /* The loss is reported once, and the loop can sleep again. */
    CHECK(poll(&readable, 1, 200) == 0 && polling.count[LEASEHOLD_EVENT_LOST] == 1);
    /* A copy of the descriptor tells its loop of the close, also once the client's thread has ended. */
    readable.fd = dup(readable.fd);
    leasehold_close(client, LEASEHOLD_FOREVER, NULL);
    usleep(200000);
    CHECK(poll(&readable, 1, -1) == 1);

    client = stuck(argv[1], "spinning", &lock);
    while (spinning.count[LEASEHOLD_EVENT_LOST] == 0) {
        OK(leasehold_dispatch(client, 0, hear, &spinning, &error));
        usleep(1000);
    }

    stuck(argv[1], "wanted", &lock);
    FAILS(LEASEHOLD_EXPIRED, leasehold_await_wanted(lock, LEASEHOLD_FOREVER, &error));
    return 0;
}
