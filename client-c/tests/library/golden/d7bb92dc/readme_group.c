#include <leasehold.h>
#include <stdio.h>

static void handle(const leasehold_event *event, void *has_left) {
    leasehold_lock lock = {event->source};
    switch (event->kind) {
    case LEASEHOLD_EVENT_PARTITION:          /* start the work, with event->token */
        printf("partition %u is mine\n", (unsigned)event->partition);
        break;
    case LEASEHOLD_EVENT_RELEASE_REQUESTED:  /* checkpoint within event->within_ms */
    case LEASEHOLD_EVENT_LOST:               /* stop at once */
        leasehold_release(lock, 0, NULL);
        break;
    case LEASEHOLD_EVENT_LEFT:
        if (event->code) fprintf(stderr, "%s\n", event->value);
        *(int *)has_left = 1;
    }
}

int main(void) {
    leasehold_client client;
    leasehold_group group;
    leasehold_error error;
    int has_left = 0;
    if (leasehold_open("127.0.0.1:7400", 5000, &client, &error) ||
        leasehold_begin_join(client, "orders", 4, 15000, 0, NULL, &group, &error)) {
        fprintf(stderr, "%s\n", error.text);
        return 1;
    }
    for (int turn = 0; !has_left; turn++) {
        if (turn == 10) leasehold_leave(group, NULL);  /* a real worker leaves after SIGTERM */
        leasehold_dispatch(client, 100, handle, &has_left, NULL);
    }
    return leasehold_close(client, 5000, NULL);
}
