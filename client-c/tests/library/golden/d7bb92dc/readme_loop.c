#include <leasehold.h>
#include <poll.h>
#include <stdio.h>

static void handle(const leasehold_event *event, void *is_done) {
    leasehold_lock lock = {event->source};
    leasehold_call call = {event->source};
    leasehold_error error;
    switch (event->kind) {
    case LEASEHOLD_EVENT_GRANTED:
        printf("locked with fencing token %llu\n", (unsigned long long)event->token);
        *(int *)is_done = leasehold_begin_release(lock, NULL, &call, NULL) != 0;
        break;
    case LEASEHOLD_EVENT_ANSWERED:  /* takes the answer, and ends the call */
        puts(leasehold_await_call(call, 0, NULL, &error) ? error.text : "released");
        *(int *)is_done = 1;
        break;
    case LEASEHOLD_EVENT_FAILED:
        fprintf(stderr, "%s\n", leasehold_strerror(event->code));
        *(int *)is_done = 1;
    }
}

int main(void) {
    leasehold_client client;
    leasehold_session session;
    leasehold_lock lock;
    leasehold_error error;
    if (leasehold_open("127.0.0.1:7400", 5000, &client, &error) ||
        leasehold_session_open(client, 15000, &session, &error) ||
        leasehold_begin(session, "jobs/nightly", LEASEHOLD_FOREVER, NULL, &lock, &error)) {
        fprintf(stderr, "%s\n", error.text);
        return 1;
    }
    struct pollfd events = {leasehold_fd(client), POLLIN, 0};
    for (int is_done = 0; !is_done && poll(&events, 1, -1) >= 0;) {
        leasehold_dispatch(client, 0, handle, &is_done, NULL);
    }
    return leasehold_close(client, 5000, NULL);
}
