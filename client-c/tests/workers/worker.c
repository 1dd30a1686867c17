/* A worker of a group in C. See tests/library/groups.rs. */
#include <leasehold.h>

#include <arpa/inet.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <time.h>

#define PARTITIONS 256

typedef unsigned long long whole;

static struct {
    leasehold_lock lock;
    whole token, record; /* The token is 0 while the partition is not owned. */
} owned[PARTITIONS];

static volatile sig_atomic_t stopping;
static int store, has_left, failure;
static FILE *answers;

static void stop(int signal) { stopping = signal; }

static whole now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (whole)now.tv_sec * 1000000000 + (whole)now.tv_nsec;
}

/* Returns 0 if the store refuses. */
static int ask(const char *verb, whole number, whole a, whole b, whole c) {
    char answer[32];
    dprintf(store, "%s %llu %llu %llu %llu %llu\n", verb, number, owned[number].token, a, b, c);
    if (fgets(answer, sizeof answer, answers) == NULL) exit(1);
    return sscanf(answer, "%llu", &owned[number].record) == 1;
}

static void finish(whole number) {
    ask("done", number, now_ns(), 0, 0);
    owned[number].token = 0;
    leasehold_release(owned[number].lock, 1000, NULL);
}

static void handle(const leasehold_event *event, void *context) {
    whole number = event->partition;
    (void)context;
    if (event->kind == LEASEHOLD_EVENT_PARTITION) {
        if (owned[number].token != 0) finish(number);
        owned[number].lock.id = event->source;
        owned[number].token = event->token;
        if (!ask("take", number, 0, 0, 0)) finish(number);
    } else if (event->kind == LEASEHOLD_EVENT_LEFT) {
        has_left = 1;
        failure = event->code;
    } else if (event->kind == LEASEHOLD_EVENT_RELEASE_REQUESTED || event->kind == LEASEHOLD_EVENT_LOST) {
        if (owned[number].token != 0 && owned[number].lock.id == event->source) finish(number);
    }
}

static void store_records(void) {
    for (whole number = 0; number < PARTITIONS; number++) {
        if (owned[number].token == 0) continue;
        whole now = now_ns(), left = (whole)leasehold_remaining_ns(owned[number].lock);
        if (left == 0 || !ask("put", number, owned[number].record, now, left)) finish(number);
    }
}

int main(int argc, char **argv) {
    struct sockaddr_in address = {.sin_family = AF_INET};
    struct sigaction action = {.sa_handler = stop, .sa_flags = SA_RESTART};
    leasehold_client client;
    leasehold_group group;
    leasehold_error error;
    if (argc != 3) return 2;
    sigaction(SIGTERM, &action, NULL);
    address.sin_port = htons((uint16_t)atoi(argv[2]));
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    store = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(store, (struct sockaddr *)&address, sizeof address) != 0) return 1;
    answers = fdopen(store, "r");
    if (leasehold_open(argv[1], LEASEHOLD_FOREVER, &client, &error) ||
        leasehold_join(client, "stream", PARTITIONS, 3000, 0, NULL, LEASEHOLD_FOREVER, &group, &error)) {
        fprintf(stderr, "%s\n", error.text);
        return 1;
    }
    for (whole due = 0; !has_left;) {
        if (stopping) leasehold_leave(group, NULL);
        leasehold_dispatch(client, 50, handle, NULL, NULL);
        if (now_ns() < due) continue;
        due = now_ns() + 200000000;
        store_records();
    }
    leasehold_close(client, 1000, NULL);
    return failure != 0;
}
