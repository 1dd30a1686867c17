/* See tests/library/languages/roll_calls.rs. */
#include <leasehold.h>

#include <poll.h>
#include <stdio.h>
#include <string.h>

static void ignore(const leasehold_event *, void *) {}

static void note(const leasehold_event *, void *has_event) { *(bool *)has_event = true; }

int main(int, char **argv) {
    leasehold_client client;
    leasehold_session session;
    leasehold_lock lock;
    leasehold_options options = leasehold_default_options();
    const char *way = argv[3];
    options.patient = 1;
    options.progress_timeout_ms = 1000;
    if (leasehold_open(argv[1], 30000, &client, nullptr) || leasehold_session_open(client, 3000, &session, nullptr))
        return 1;
    if (strcmp(way, "acquire") == 0) {
        if (leasehold_acquire(session, argv[2], LEASEHOLD_FOREVER, &options, &lock, nullptr)) return 1;
    } else if (leasehold_begin(session, argv[2], LEASEHOLD_FOREVER, &options, &lock, nullptr)) {
        return 1;
    }
    while (strcmp(way, "dispatch") == 0) {
        bool has_event = false;
        if (leasehold_dispatch(client, LEASEHOLD_FOREVER, note, &has_event, nullptr) || !has_event) return 1;
    }
    uint32_t ahead, waiters;
    const bool has_events = strcmp(way, "events") == 0;
    struct pollfd sources[] = {{0, POLLIN, 0}, {has_events ? leasehold_fd(client) : -1, POLLIN, 0}};
    for (;;) {
        poll(sources, 2, has_events ? -1 : 500);
        if (sources[0].revents != 0 && getchar() != EOF) {
            puts("hangs");
            if (fflush(stdout) != 0 || getchar() == EOF) return 0;
        }
        if (has_events) leasehold_dispatch(client, 0, ignore, nullptr, nullptr);
        if (strcmp(way, "await") == 0) leasehold_await(lock, 0, nullptr);
        if (strcmp(way, "progress") == 0) leasehold_progress(lock);
        if (strcmp(way, "position") == 0) leasehold_position(lock, 1000, &ahead, &waiters, nullptr);
    }
}
