/* The closed loop through the C library: a thread for each cycle in progress. c.rs runs it.
 *
 *     bench-c ADDRESS CONNECTIONS IN-FLIGHT KEYS TTL-MS WARM-UP-MS RUN-MS
 *
 * IN-FLIGHT and KEYS are per connection. With 0 keys, all cycles compete for one key, each with a
 * session of its own. Prints one number on each line, in nanoseconds: at once the time at which the
 * recorded part begins, and after its end the latencies of each cycle's acquire and release. */
#include <leasehold.h>

#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

struct cycle {
    pthread_t thread;
    leasehold_session session;
    int connection, index;
    int64_t *took_ns;
    size_t len, capacity;
};

static int in_flight, keys;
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

static void *repeat(void *argument) {
    struct cycle *cycle = argument;
    char key[40] = "bench/contended";
    leasehold_lock lock;
    leasehold_error error;
    int64_t released_ns = 0;
    for (int number = cycle->index; released_ns < end_ns; number += in_flight) {
        if (number >= keys) number = cycle->index;
        if (keys > 0) snprintf(key, sizeof key, "bench/%03d/%06d", cycle->connection, number);
        int64_t since_ns = now_ns();
        require(!leasehold_acquire(cycle->session, key, LEASEHOLD_FOREVER, NULL, &lock, &error),
                error.text);
        int64_t granted_ns = now_ns();
        require(!leasehold_release(lock, LEASEHOLD_FOREVER, &error), error.text);
        released_ns = now_ns();
        if (released_ns >= from_ns && released_ns < end_ns) {
            record(cycle, granted_ns - since_ns);
            record(cycle, released_ns - granted_ns);
        }
    }
    return NULL;
}

int main(int argc, char **argv) {
    require(argc == 8, "it takes seven arguments");
    int connections = atoi(argv[2]);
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
        cycles[n] = (struct cycle){.session = session, .connection = connection, .index = index};
    }

    from_ns = now_ns() + atoll(argv[6]) * 1000000;
    end_ns = from_ns + atoll(argv[7]) * 1000000;
    printf("%" PRId64 "\n", from_ns);
    fflush(stdout);
    for (int n = 0; n < total; n++)
        require(!pthread_create(&cycles[n].thread, NULL, repeat, &cycles[n]), "no thread");
    for (int n = 0; n < total; n++) pthread_join(cycles[n].thread, NULL);

    for (int n = 0; n < total; n++)
        for (size_t i = 0; i < cycles[n].len; i++) printf("%" PRId64 "\n", cycles[n].took_ns[i]);
    for (int n = 0; n < connections; n++)
        require(!leasehold_close(clients[n], LEASEHOLD_FOREVER, &error), error.text);
    return 0;
}
