/* A standby follows its place through a pause of its process, and takes over out of turn. */
#include "check.h"

#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>

#define KEY "standby"
#define WAIT 60000

static leasehold_lock stand_by(leasehold_client client, int64_t ttl_ms, heard *all) {
    leasehold_options options = leasehold_default_options();
    leasehold_lock lock;
    options.patient = 1;
    OK(leasehold_begin(session_of(client, ttl_ms), KEY, LEASEHOLD_FOREVER, &options, &lock, &error));
    OK(leasehold_follow_standby(lock, &error));
    OK(leasehold_follow_standby(lock, &error));
    hear_until(client, all, LEASEHOLD_EVENT_STANDBY_READY, 1);
    CHECK(all->source == lock.id && strcmp(all->key, KEY) == 0);
    return lock;
}

static int be_paused(const char *address) {
    static heard all;
    CHECK(raise(SIGSTOP) == 0);
    leasehold_client client = connect_to(address);
    leasehold_lock lock = stand_by(client, 4000, &all);
    CHECK(raise(SIGSTOP) == 0);
    hear_until(client, &all, LEASEHOLD_EVENT_STANDBY_LOST, 1);
    hear_until(client, &all, LEASEHOLD_EVENT_STANDBY_READY, 2);
    OK(leasehold_request_takeover(lock, "preferred", 1000, WAIT, &error));
    OK(leasehold_await(lock, WAIT, &error));
    OK(leasehold_request_takeover(lock, "again", 1000, WAIT, &error));
    return leasehold_close(client, WAIT, NULL);
}

static int await_child(pid_t child) {
    int status;
    CHECK(waitpid(child, &status, WUNTRACED) == child);
    return status;
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    static heard all;
    char address[512];
    CHECK(snprintf(address, sizeof address, "%s?label=paused", argv[1]) > 0);
    pid_t child = fork();
    if (child == 0) return be_paused(address);
    await_child(child);

    leasehold_client client = connect_to(argv[1]);
    leasehold_options options = leasehold_default_options();
    leasehold_lock held;
    options.release_requests = 1;
    OK(leasehold_acquire(session_of(client, WAIT), KEY, WAIT, &options, &held, &error));
    uint64_t token = leasehold_token(held);
    leasehold_lock first = stand_by(client, WAIT, &all);
    CHECK(kill(child, SIGCONT) == 0);
    await_child(child);

    FAILS(LEASEHOLD_SUCCESSOR_SILENT,
          leasehold_request_release_to(client, KEY, token, "paused", "test", 0, WAIT, &error));
    FAILS(LEASEHOLD_NOT_QUEUED,
          leasehold_request_release_to(client, KEY, token, "nobody", "test", 0, WAIT, &error));
    for (uint32_t ahead, waiters = 2; waiters == 2; usleep(20000))
        OK(leasehold_position(first, WAIT, &ahead, &waiters, &error));
    CHECK(kill(child, SIGCONT) == 0);
    hear_until(client, &all, LEASEHOLD_EVENT_RELEASE_REQUESTED, 1);
    CHECK(strcmp(all.value, "preferred") == 0);
    OK(leasehold_release(held, WAIT, &error));
    OK(leasehold_await(first, WAIT, &error));
    CHECK(await_child(child) == 0 && leasehold_token(first) == token + 2);
    return leasehold_close(client, WAIT, NULL);
}
