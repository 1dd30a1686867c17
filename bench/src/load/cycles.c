/* The closed loop through the C library, with a thread for each cycle in progress or with one
 * event loop for all. c.rs runs it.
 *
 *     bench-c ADDRESS CONNECTIONS IN-FLIGHT KEYS TTL-MS WARM-UP-MS RUN-MS threads|events
 *
 * IN-FLIGHT and KEYS are per connection. With 0 keys, all cycles compete for one key, each with a
 * session of its own. Prints one number on each line, in nanoseconds: at once the time at which the
 * recorded part begins, and after its end the latencies of each cycle's acquire and release. */
#include <leasehold.h>

#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>

struct cycle {
    pthread_t thread;
    leasehold_session session;
    int connection, index, number;
    char key[40];
    int64_t since_ns, *took_ns;
    size_t len, capacity;
};

static int connections, in_flight, keys, ended;
static int64_t from_ns, end_ns;

static void require(bool holds, const char *failure) {
    if (holds) return;
    fprintf(stderr, "bench-c: %s\n", failure);
    _Exit(1);
}

static int64_t now_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_BOOTTIME, &time);
    return time.tv_sec * 1000000000LL + time.tv_nsec;
}

static void record(struct cycle *cycle, int64_t took_ns) {
    if (cycle->len == cycle->capacity) {
        cycle->capacity = 2 * cycle->capacity + 1024;
        cycle->took_ns = realloc(cycle->took_ns, cycle->capacity * sizeof took_ns);
        require(cycle->took_ns != NULL, "out of memory");
    }
    cycle->took_ns[cycle->len++] = took_ns;
}

/* Chooses the key of the next acquire, and starts its clock. */
static const char *next_key(struct cycle *cycle) {
    if (cycle->number >= keys) cycle->number = cycle->index;
    if (keys > 0)
        snprintf(cycle->key, sizeof cycle->key, "bench/%03d/%06d", cycle->connection, cycle->number);
    cycle->number += in_flight;
    cycle->since_ns = now_ns();
    return cycle->key;
}

/* Releases a lock that was just granted. Returns false when the run is over. */
static bool release(struct cycle *cycle, leasehold_lock lock, int64_t timeout_ms) {
    leasehold_error error;
    int64_t granted_ns = now_ns();
    require(!leasehold_release(lock, timeout_ms, &error), error.text);
    int64_t released_ns = now_ns();
    if (released_ns >= from_ns && released_ns < end_ns) {
        record(cycle, granted_ns - cycle->since_ns);
        record(cycle, released_ns - granted_ns);
    }
    return released_ns < end_ns;
}

static void *repeat(void *argument) {
    struct cycle *cycle = argument;
    leasehold_lock lock;
    leasehold_error error;
    do {
        const char *key = next_key(cycle);
        require(!leasehold_acquire(cycle->session, key, LEASEHOLD_FOREVER, NULL, &lock, &error),
                error.text);
    } while (release(cycle, lock, LEASEHOLD_FOREVER));
    return NULL;
}

static void run_threads(struct cycle *cycles, int total) {
    for (int n = 0; n < total; n++)
        require(!pthread_create(&cycles[n].thread, NULL, repeat, &cycles[n]), "no thread");
    for (int n = 0; n < total; n++) pthread_join(cycles[n].thread, NULL);
}

static void begin(struct cycle *cycle) {
    leasehold_options options = {.size = sizeof options, .user = cycle};
    leasehold_lock lock;
    leasehold_error error;
    const char *key = next_key(cycle);
    require(!leasehold_begin(cycle->session, key, LEASEHOLD_FOREVER, &options, &lock, &error),
            error.text);
}

/* No event confirms a release, so the cycle's next acquire overlaps with it. A lone cycle blocks
 * instead, to keep one request in flight. */
static void on_event(const leasehold_event *event, void *context) {
    (void)context;
    require(event->kind == LEASEHOLD_EVENT_GRANTED, leasehold_strerror(event->code));
    int64_t timeout_ms = connections * in_flight == 1 ? LEASEHOLD_FOREVER : 0;
    if (release(event->user, (leasehold_lock){event->source}, timeout_ms)) begin(event->user);
    else ended++;
}

static void run_events(const leasehold_client *clients, struct cycle *cycles, int total) {
    int epoll = epoll_create1(0);
    for (int n = 0; n < connections; n++) {
        struct epoll_event interest = {.events = EPOLLIN, .data.u64 = clients[n].id};
        require(!epoll_ctl(epoll, EPOLL_CTL_ADD, leasehold_fd(clients[n]), &interest), "no epoll");
    }
    for (int n = 0; n < total; n++) begin(&cycles[n]);
    while (ended < total) {
        struct epoll_event ready[64];
        leasehold_error error;
        int count = epoll_wait(epoll, ready, 64, -1);
        for (int n = 0; n < count; n++) {
            leasehold_client client = {ready[n].data.u64};
            require(!leasehold_dispatch(client, 0, on_event, NULL, &error), error.text);
        }
    }
}

int main(int argc, char **argv) {
    require(argc == 9, "it takes eight arguments");
    connections = atoi(argv[2]);
    in_flight = atoi(argv[3]);
    keys = atoi(argv[4]);
    int total = connections * in_flight;
    leasehold_client *clients = calloc((size_t)connections, sizeof *clients);
    struct cycle *cycles = calloc((size_t)total, sizeof *cycles);
    require(clients != NULL && cycles != NULL, "out of memory");

    leasehold_session session = {0};
    leasehold_error error;
    for (int n = 0; n < total; n++) {
        int connection = n / in_flight, index = n % in_flight;
        leasehold_client *client = &clients[connection];
        if (index == 0)
            require(!leasehold_open(argv[1], LEASEHOLD_FOREVER, client, &error), error.text);
        if (index == 0 || keys == 0)
            require(!leasehold_session_open(*client, atoll(argv[5]), &session, &error), error.text);
        cycles[n] = (struct cycle){.session = session, .connection = connection, .index = index,
                                   .number = index, .key = "bench/contended"};
    }

    from_ns = now_ns() + atoll(argv[6]) * 1000000;
    end_ns = from_ns + atoll(argv[7]) * 1000000;
    printf("%" PRId64 "\n", from_ns);
    fflush(stdout);
    if (strcmp(argv[8], "events") == 0) run_events(clients, cycles, total);
    else run_threads(cycles, total);

    for (int n = 0; n < total; n++)
        for (size_t i = 0; i < cycles[n].len; i++) printf("%" PRId64 "\n", cycles[n].took_ns[i]);
    for (int n = 0; n < connections; n++)
        require(!leasehold_close(clients[n], LEASEHOLD_FOREVER, &error), error.text);
    return 0;
}
