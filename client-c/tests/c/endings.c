/* leasehold_abandon and leasehold_restart. */
#include "check.h"

#include <time.h>

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static leasehold_lock next_partition(leasehold_client client, heard *all) {
    hear_until(client, all, LEASEHOLD_EVENT_PARTITION, all->count[LEASEHOLD_EVENT_PARTITION] + 1);
    leasehold_lock lock = {all->source};
    return lock;
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    leasehold_client client = connect_to(argv[1]), other = connect_to(argv[1]);
    leasehold_session session = session_of(client, 60000), rival = session_of(other, 60000);
    leasehold_options options = leasehold_default_options();
    options.lock_delay_ms = 60000;
    leasehold_group group;
    leasehold_lock lock;
    static heard all;

    /* Without a lock-delay, which would hide the pause. */
    OK(leasehold_join(client, "pauses", 1, 60000, 0, NULL, LEASEHOLD_FOREVER, &group, &error));
    OK(leasehold_restart(next_partition(client, &all), &error));
    lock = next_partition(client, &all);
    double failed = now();
    OK(leasehold_restart(lock, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_restart(lock, &error));
    next_partition(client, &all);
    CHECK(now() - failed > 1.9);

    OK(leasehold_join(client, "endings", 1, 60000, 0, &options, LEASEHOLD_FOREVER, &group, &error));
    leasehold_lock partition = next_partition(client, &all);

    leasehold_want wants[] = {{"{endings}/a", 0, 0, 0, 0}, {"{endings}/b", 0, 0, 0, 0}};
    OK(leasehold_acquire_all(session, wants, 2, LEASEHOLD_FOREVER, &options, &lock, &error));
    OK(leasehold_abandon(lock, &error));
    OK(leasehold_acquire(session, "endings/one", LEASEHOLD_FOREVER, &options, &lock, &error));
    FAILS(LEASEHOLD_BAD_COMBINATION, leasehold_restart(lock, &error));
    CHECK(leasehold_remaining_ns(lock) > 0);
    OK(leasehold_abandon(lock, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_abandon(lock, &error));
    FAILS(LEASEHOLD_TIMED_OUT, leasehold_acquire(rival, "endings/one", 100, NULL, &lock, &error));

    OK(leasehold_abandon(partition, &error));
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));
    const char *keys[] = {"endings/one", "{endings}/b", all.key};
    for (int index = 0; index < 3; index++)
        FAILS(LEASEHOLD_DELAYED, leasehold_acquire(rival, keys[index], 0, NULL, &lock, &error));
    return leasehold_close(other, LEASEHOLD_FOREVER, NULL);
}
