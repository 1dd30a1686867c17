/* Mistakes. Each gets its documented code; nothing hangs, crashes or leaks. */
#include "check.h"

#include <arpa/inet.h>
#include <dirent.h>
#include <sys/socket.h>
#include <unistd.h>

static const leasehold_client no_client = {0};
static const leasehold_session no_session = {0};
static const leasehold_lock no_lock = {0};
static const leasehold_watch no_watch = {0};

static int count(const char *path) {
    DIR *dir = opendir(path);
    int entries = 0;
    CHECK(dir != NULL);
    while (readdir(dir) != NULL) entries++;
    closedir(dir);
    return entries;
}

/* Returns a socket that accepts connections and never answers, and writes its address. */
static int listen_silently(char *address, size_t size) {
    struct sockaddr_in bound;
    socklen_t len = sizeof bound;
    const int fd = socket(AF_INET, SOCK_STREAM, 0);
    memset(&bound, 0, sizeof bound);
    bound.sin_family = AF_INET;
    bound.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    CHECK(bind(fd, (struct sockaddr *)&bound, len) == 0 && listen(fd, 64) == 0);
    CHECK(getsockname(fd, (struct sockaddr *)&bound, &len) == 0);
    snprintf(address, size, "127.0.0.1:%d", ntohs(bound.sin_port));
    return fd;
}

static void addresses(const char *good) {
    static const char *const bad[] = {
        "", " ", ",", "host", "host:", ":1", "host:0", "host:99999", "::1:7400", "[::1", "a:1,,b:2",
        "http://host:1", "ho st:1", "\xff\xfe:1", "host:1?x=1", "host:1?label", "host:1?CLUSTER=x"};
    leasehold_client client = {42};
    char text[2048], silent[32];
    const int listener = listen_silently(silent, sizeof silent);
    for (size_t n = 0; n < sizeof bad / sizeof *bad; n++)
        FAILS(LEASEHOLD_BAD_ADDRESS, leasehold_open(bad[n], 1000, &client, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_open(NULL, 1000, &client, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_open(good, 1000, NULL, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_open(good, -2, &client, &error));
    snprintf(text, sizeof text, "%s?label=%0129d", good, 0);
    FAILS(LEASEHOLD_BAD_ADDRESS, leasehold_open(text, 1000, &client, &error));
    /* Port 1 refuses. */
    FAILS(LEASEHOLD_UNREACHABLE, leasehold_open("127.0.0.1:1", 200, &client, &error));
    FAILS(LEASEHOLD_UNREACHABLE, leasehold_open(silent, 200, &client, &error));
    FAILS(LEASEHOLD_UNREACHABLE, leasehold_open("no-such-host.invalid:7400", 200, &client, &error));
    FAILS(LEASEHOLD_UNREACHABLE, leasehold_open(silent, 0, &client, &error));
    snprintf(text, sizeof text, "%s?cluster=another", good);
    FAILS(LEASEHOLD_WRONG_CLUSTER, leasehold_open(text, 5000, &client, &error));
    CHECK(client.id == 42);
    /* A name with several addresses: one of them is the right one. */
    CHECK(strncmp(good, "127.0.0.1:", 10) == 0);
    snprintf(text, sizeof text, "localhost:%.*s", (int)strcspn(good + 10, ","), good + 10);
    OK(leasehold_open(text, 5000, &client, &error));
    OK(leasehold_close(client, 5000, &error));
    client.id = 42;
    /* Blanks, repetitions, dead and silent nodes do no harm while one answers. */
    snprintf(text, sizeof text, " %s , %s,127.0.0.1:1,%s,[::1]:1, ", good, good, silent);
    OK(leasehold_open(text, 5000, &client, &error));
    OK(leasehold_close(client, 5000, &error));
    CHECK(close(listener) == 0);
}

static void arguments(leasehold_client client, leasehold_session session) {
    leasehold_options options = leasehold_default_options();
    leasehold_session made;
    leasehold_lock lock, held = lock_of(session, "misuse/held");
    leasehold_watch watch;
    char text[1024];
    memset(text, 'x', sizeof text);
    text[513] = 0;
    FAILS(LEASEHOLD_KEY_TOO_LONG, leasehold_begin(session, text, 0, NULL, &lock, &error));
    FAILS(LEASEHOLD_KEY_TOO_LONG, leasehold_observe(client, text, NULL, &watch, &error));
    FAILS(LEASEHOLD_KEY_EMPTY, leasehold_acquire(session, "", 0, NULL, &lock, &error));
    FAILS(LEASEHOLD_KEY_NOT_UTF8, leasehold_acquire(session, "\xc3(", 0, NULL, &lock, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_acquire(session, NULL, 0, NULL, &lock, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_acquire(session, "k", 0, NULL, NULL, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_acquire(session, "k", -5, NULL, &lock, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_await(held, INT64_MIN, &error));
    FAILS(LEASEHOLD_TTL_OUT_OF_RANGE, leasehold_session_open(client, -1, &made, &error));
    FAILS(LEASEHOLD_TTL_OUT_OF_RANGE, leasehold_session_open(client, 249, &made, &error));
    FAILS(LEASEHOLD_TTL_OUT_OF_RANGE, leasehold_session_open(client, INT64_MAX, &made, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_session_open(client, 10000, NULL, &error));

    options.size = 0;
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_begin(session, "k", 0, &options, &lock, &error));
    options.size = 0xffffffff;
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_begin(session, "k", 0, &options, &lock, &error));
    options = leasehold_default_options();
    options.value = text;
    options.value_len = SIZE_MAX;
    FAILS(LEASEHOLD_VALUE_TOO_LARGE, leasehold_begin(session, "k", 0, &options, &lock, &error));
    options.value = NULL;
    options.value_len = 1;
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_begin(session, "k", 0, &options, &lock, &error));
    options = leasehold_default_options();
    options.shared = 7;
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_begin(session, "k", 0, &options, &lock, &error));
    options.shared = 1;
    options.permits = 1;
    FAILS(LEASEHOLD_BAD_COMBINATION, leasehold_begin(session, "k", 0, &options, &lock, &error));
    options.shared = 0;
    FAILS(LEASEHOLD_PERMITS_OUT_OF_RANGE,
          leasehold_begin(session, "k", 0, &options, &lock, &error));
    options = leasehold_default_options();
    options.patient = 3;
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_begin(session, "k", 0, &options, &lock, &error));
    options.patient = 0;
    options.lock_delay_ms = 60001;
    FAILS(LEASEHOLD_DELAY_OUT_OF_RANGE, leasehold_begin(session, "k", 0, &options, &lock, &error));
    options.lock_delay_ms = -1;
    FAILS(LEASEHOLD_DELAY_OUT_OF_RANGE, leasehold_begin(session, "k", 0, &options, &lock, &error));

    FAILS(LEASEHOLD_VALUE_TOO_LARGE, leasehold_set_value(held, text, SIZE_MAX, 0, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_set_value(held, NULL, 1, 0, &error));
    OK(leasehold_set_value(held, NULL, 0, LEASEHOLD_FOREVER, &error));
    FAILS(LEASEHOLD_CURSOR_MALFORMED,
          leasehold_watch_prefix(client, "", text, 10, NULL, &watch, &error));
    FAILS(LEASEHOLD_CURSOR_MALFORMED,
          leasehold_watch_prefix(client, "", text, SIZE_MAX, NULL, &watch, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT,
          leasehold_watch_prefix(client, NULL, NULL, 0, NULL, &watch, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_dispatch(client, 0, NULL, NULL, &error));
    /* A time limit of 292 million years is as good as none. */
    OK(leasehold_await(held, INT64_MAX, &error));
    OK(leasehold_acquire(session, "misuse/long", INT64_MAX, NULL, &lock, &error));
    OK(leasehold_release(lock, INT64_MAX, &error));
    /* Nobody has to look at errors. */
    CHECK(leasehold_acquire(session, "", 0, NULL, &lock, NULL) == LEASEHOLD_KEY_EMPTY);
    OK(leasehold_release(held, LEASEHOLD_FOREVER, &error));
}

/* Programs that were built with another version have smaller or larger options. */
static void versions(leasehold_session session) {
    struct { leasehold_options known; uint64_t later; } newer = {leasehold_default_options(), 0};
    leasehold_lock lock;
    newer.known.size = sizeof newer;
    OK(leasehold_acquire(session, "misuse/new", LEASEHOLD_FOREVER, &newer.known, &lock, &error));
    OK(leasehold_release(lock, 0, &error));
    newer.later = 1;
    FAILS(LEASEHOLD_BAD_ARGUMENT,
          leasehold_acquire(session, "misuse/new", LEASEHOLD_FOREVER, &newer.known, &lock, &error));
}

static void handles(leasehold_client client, leasehold_session session, leasehold_lock lock) {
    heard all;
    memset(&all, 0, sizeof all);
    leasehold_session made;
    leasehold_watch watch;
    leasehold_lock got;
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_session_open(client, 10000, &made, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_observe(client, "k", NULL, &watch, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_watch_prefix(client, "k", NULL, 0, NULL, &watch, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_dispatch(client, 0, hear, &all, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_test_fault(client, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_close(client, 0, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_acquire(session, "k", 0, NULL, &got, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_begin(session, "k", 0, NULL, &got, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_session_close(session, 0, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_await(lock, LEASEHOLD_FOREVER, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_set_value(lock, "v", 1, 0, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_release(lock, LEASEHOLD_FOREVER, &error));
    CHECK(leasehold_fd(client) == -1);
    CHECK(leasehold_remaining_ns(lock) == 0);
    CHECK(leasehold_token(lock) == 0 && leasehold_floor(lock) == 0);
}

static void invented_handles(leasehold_client client, leasehold_session session) {
    static const uint64_t ids[] = {0, 1, 42, 0xffffffff, UINT64_MAX, 1ull << 63, 0xdeadbeef0000000};
    leasehold_lock lock = lock_of(session, "misuse/mixed");
    for (size_t n = 0; n < sizeof ids / sizeof *ids; n++) {
        leasehold_client a = {ids[n]};
        leasehold_session b = {ids[n]};
        leasehold_lock c = {ids[n]};
        handles(a, b, c);
    }
    /* One kind for another, and a good one with any bit changed. */
    leasehold_client a = {lock.id};
    leasehold_session b = {client.id};
    leasehold_lock c = {session.id};
    handles(a, b, c);
    for (int bit = 0; bit < 64; bit++) {
        leasehold_lock near = {lock.id ^ 1ull << bit};
        CHECK(leasehold_remaining_ns(near) == 0);
        FAILS(LEASEHOLD_BAD_HANDLE, leasehold_await(near, 0, &error));
    }
    CHECK(leasehold_remaining_ns(lock) > 0);
    OK(leasehold_release(lock, LEASEHOLD_FOREVER, &error));
}

typedef struct {
    leasehold_client client;
    leasehold_session session;
    int calls;
} inside;

/* Everything but dispatching goes on inside a callback, also what blocks, and closing the
 * client. */
static void from_callback(const leasehold_event *event, void *context) {
    inside *now = (inside *)context;
    leasehold_lock granted = {event->source}, other;
    heard all;
    CHECK(event->kind == LEASEHOLD_EVENT_GRANTED);
    now->calls++;
    FAILS(LEASEHOLD_DISPATCHING, leasehold_dispatch(now->client, 0, hear, &all, &error));
    CHECK(leasehold_remaining_ns(granted) > 0);
    OK(leasehold_release(granted, LEASEHOLD_FOREVER, &error));
    OK(leasehold_acquire(now->session, "misuse/inside", LEASEHOLD_FOREVER, NULL, &other, &error));
    OK(leasehold_close(now->client, LEASEHOLD_FOREVER, &error));
    CHECK(leasehold_remaining_ns(other) == 0);
}

static void callbacks(const char *address) {
    inside now = {connect_to(address), no_session, 0};
    leasehold_lock first, second;
    now.session = session_of(now.client, 10000);
    OK(leasehold_begin(now.session, "misuse/1", LEASEHOLD_FOREVER, NULL, &first, &error));
    OK(leasehold_begin(now.session, "misuse/2", LEASEHOLD_FOREVER, NULL, &second, &error));
    leasehold_dispatch(now.client, LEASEHOLD_FOREVER, from_callback, &now, NULL);
    CHECK(now.calls == 1);
    handles(now.client, now.session, first);
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    leasehold_client client = connect_to(argv[1]);
    leasehold_session session = session_of(client, 10000);
    int descriptors = count("/proc/self/fd"), threads = count("/proc/self/task");
    addresses(argv[1]);
    arguments(client, session);
    versions(session);
    invented_handles(client, session);
    callbacks(argv[1]);
    leasehold_lock lock = lock_of(session, "misuse/last");
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));
    handles(client, session, lock);
    handles(no_client, no_session, no_lock);
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_watch_end(no_watch, &error));
    /* The first client's are gone, and none came from the attempts. Threads that look up names may
     * stay for some seconds. */
    CHECK(count("/proc/self/fd") < descriptors);
    /* The kernel still lists a thread for a moment after it was joined. */
    for (int looks = 0; count("/proc/self/task") > threads; looks++) {
        CHECK(looks < 2000);
        usleep(10000);
    }
    return 0;
}
