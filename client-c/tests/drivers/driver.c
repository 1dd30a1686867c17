/* Calls the C library as its input says. See tests/library/languages/driver.rs.
 *
 * Each request runs on a thread of its own, which holds `mutex` except while it blocks. */
#include <inttypes.h>
#include <pthread.h>
#include <semaphore.h>

#include "../c/check.h"

#define REQUESTS_MAX (1 << 22)
#define EVENTS_MAX (1 << 18)

/* A request, and what it has created. */
typedef struct object {
    struct object *owner; /* the client, which owns itself */
    leasehold_client client;
    leasehold_session session;
    leasehold_lock lock;
    leasehold_group group;
    int64_t ttl_ms;
    size_t next_event; /* of a group: where `next` continues */
    bool is_blocking, is_closed, is_cancelled, is_granted, is_partition;
} object;

typedef struct {
    object *self, *target;
    char line[1024], verb[16], target_name[256], reply[64];
} request;

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t news = PTHREAD_COND_INITIALIZER;
static sem_t begun;
static object objects[REQUESTS_MAX];
/* All events of all clients. Their texts are no longer valid. */
static leasehold_event events[EVENTS_MAX];
static size_t events_len;

#define UNLOCKED(statement) \
    do { \
        pthread_mutex_unlock(&mutex); \
        statement; \
        pthread_mutex_lock(&mutex); \
    } while (0)

static void start(void *(*run)(void *), void *argument) {
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, run, argument) == 0 && pthread_detach(thread) == 0);
}

/* Writes the option's value, or an empty text. */
static char *text(const request *r, const char *name, char value[256]) {
    char prefix[32];
    int len = snprintf(prefix, sizeof prefix, " %s=", name);
    const char *found = strstr(r->line, prefix);
    if (found == NULL || sscanf(found + len, "%255[^ \n]", value) != 1) value[0] = 0;
    return value;
}

static int64_t number(const request *r, const char *name, int64_t otherwise) {
    char value[256];
    return text(r, name, value)[0] ? atoll(value) : otherwise;
}

static int reply(request *r, const char *word) {
    strcpy(r->reply, word);
    return 0;
}

static int reply_number(request *r, uint64_t value) {
    sprintf(r->reply, "%" PRIu64, value);
    return 0;
}

static void record(const leasehold_event *event, void *context) {
    (void)context;
    pthread_mutex_lock(&mutex);
    CHECK(events_len < EVENTS_MAX);
    events[events_len++] = *event;
    pthread_cond_broadcast(&news);
    pthread_mutex_unlock(&mutex);
}

static void *dispatch(void *argument) {
    object *owner = argument;
    while (leasehold_dispatch(owner->client, LEASEHOLD_FOREVER, record, NULL, NULL) == 0) continue;
    pthread_mutex_lock(&mutex);
    owner->is_closed = true;
    pthread_cond_broadcast(&news);
    pthread_mutex_unlock(&mutex);
    return NULL;
}

/* Waits for the event at `*cursor`, and moves on. Returns NULL once the client is closed. */
static const leasehold_event *next_event(const request *r, size_t *cursor) {
    while (*cursor == events_len && !r->self->owner->is_closed) pthread_cond_wait(&news, &mutex);
    return *cursor < events_len ? &events[(*cursor)++] : NULL;
}

static int connect_client(request *r) {
    char address[1024], ca[256], token[256], way[256];
    object *self = r->self->owner = r->self;
    int len = sprintf(address, "%s", r->target_name);
    text(r, "access-token-file", token);
    if (text(r, "ca", ca)[0]) sprintf(address + len, "?ca=%s&access-token-file=%s", ca, token);
    int code = leasehold_open(address, 10000, &self->client, NULL);
    if (code != 0) return code;
    start(dispatch, self);
    self->ttl_ms = number(r, "ttl", 0);
    self->is_blocking = strcmp(text(r, "way", way), "blocking") == 0;
    return (self->is_blocking ? leasehold_session_open : leasehold_pool_open)(
        self->client, self->ttl_ms, &self->session, NULL);
}

static leasehold_options options_of(const request *r) {
    leasehold_options options = leasehold_default_options();
    options.user = r->self;
    options.shared = (uint32_t)number(r, "shared", 0);
    options.patient = (uint64_t)number(r, "patient", 1);
    options.progress_timeout_ms = number(r, "progress", 0);
    return options;
}

/* Returns the outcome of a request. A failure is reported once, and the dispatching thread may get
 * the failure before this thread waits. The caller must have held `mutex` since leasehold_begin, so
 * that no event of the request is recorded yet. */
static int await_outcome(leasehold_lock begun_lock) {
    size_t cursor = events_len;
    int code;
    UNLOCKED(code = leasehold_await(begun_lock, LEASEHOLD_FOREVER, NULL));
    if (code != LEASEHOLD_BAD_HANDLE) return code;
    for (; cursor < events_len; cursor++) {
        const leasehold_event *event = &events[cursor];
        if (event->kind == LEASEHOLD_EVENT_FAILED && event->source == begun_lock.id)
            return event->code;
    }
    return code;
}

static int lock(request *r) {
    char key[256];
    object *self = r->self;
    leasehold_session session = r->target->session;
    leasehold_options options = options_of(r);
    int64_t wait_ms = number(r, "wait", LEASEHOLD_FOREVER);
    int code;
    text(r, "key", key);
    if (r->target->is_blocking) {
        UNLOCKED(code = leasehold_acquire(session, key, wait_ms, &options, &self->lock, NULL));
    } else {
        code = leasehold_begin(session, key, wait_ms, &options, &self->lock, NULL);
        if (code == 0) code = await_outcome(self->lock);
    }
    if (self->is_cancelled) return reply(r, "cancelled");
    self->is_granted = code == 0;
    return code != 0 ? code : reply_number(r, leasehold_token(self->lock));
}

static void reply_holder(const leasehold_key *key, void *r) {
    reply_number(r, key->holders_len > 0 ? key->holders[0].token : 0);
}

static int get(request *r) {
    char key[256];
    int code;
    text(r, "key", key);
    UNLOCKED(code = leasehold_get(r->target->client, key, 0, 10000, reply_holder, r, NULL));
    return code;
}

static int observe(request *r) {
    char key[256];
    leasehold_watch watch;
    const leasehold_event *event;
    size_t cursor = events_len;
    int code = leasehold_observe(r->target->client, text(r, "key", key), r->self, &watch, NULL);
    if (code != 0) return code;
    while ((event = next_event(r, &cursor))) {
        if (event->user != r->self) continue;
        if (event->kind == LEASEHOLD_EVENT_WATCH_FAILED) return event->code;
        if (event->token <= (uint64_t)number(r, "after", 0)) continue;
        leasehold_watch_end(watch, NULL);
        return reply_number(r, event->token);
    }
    return LEASEHOLD_BAD_HANDLE;
}

static int join(request *r) {
    char key[256];
    const leasehold_event *event;
    leasehold_options options = options_of(r);
    size_t cursor = events_len;
    options.independent = (uint32_t)number(r, "independent", 0);
    int code = leasehold_begin_join(r->target->client, text(r, "key", key),
                                    (uint32_t)number(r, "partitions", 0), r->target->ttl_ms, 0,
                                    &options, &r->self->group, NULL);
    if (code != 0) return code;
    while ((event = next_event(r, &cursor)))
        if (event->user == r->self && event->kind == LEASEHOLD_EVENT_LEFT) return event->code;
    return LEASEHOLD_BAD_HANDLE;
}

static int next(request *r) {
    const leasehold_event *event;
    while ((event = next_event(r, &r->target->next_event))) {
        if (event->user != r->target || event->kind != LEASEHOLD_EVENT_PARTITION) continue;
        r->self->lock.id = event->source;
        r->self->is_partition = true;
        sprintf(r->reply, "%" PRIu64 " %" PRIu64, event->token, event->partition);
        return 0;
    }
    return LEASEHOLD_BAD_HANDLE;
}

static int work(request *r) {
    const leasehold_event *event;
    for (size_t cursor = 0; (event = next_event(r, &cursor));) {
        bool stops = event->kind == LEASEHOLD_EVENT_LOST ||
                     event->kind == LEASEHOLD_EVENT_RELEASE_REQUESTED;
        if (stops && event->source == r->target->lock.id)
            return reply(r, r->target->is_partition ? "stopping" : "lost");
    }
    return LEASEHOLD_BAD_HANDLE;
}

static int check(request *r) {
    int64_t remaining = leasehold_remaining_ns(r->target->lock);
    return remaining > 0 ? reply_number(r, (uint64_t)remaining) : reply(r, "lost");
}

static int progress(request *r) {
    leasehold_progress(r->target->lock);
    return 0;
}

static int release(request *r) {
    int code;
    UNLOCKED(code = leasehold_release(r->target->lock, LEASEHOLD_FOREVER, NULL));
    return code;
}

static int cancel(request *r) {
    if (r->target->group.id != 0) return leasehold_leave(r->target->group, NULL);
    r->target->is_cancelled = true;
    if (!r->target->is_granted) leasehold_release(r->target->lock, 0, NULL);
    return 0;
}

/* An error only says that it was closed before, or that the cluster has not confirmed it. */
static int close_client(request *r) {
    UNLOCKED(leasehold_close(r->target->client, 5000, NULL));
    return 0;
}

static int perform(request *r) {
    static const struct {
        const char *name;
        int (*run)(request *);
    } verbs[] = {
        {"connect", connect_client}, {"lock", lock}, {"observe", observe}, {"join", join},
        {"next", next}, {"work", work}, {"check", check}, {"progress", progress},
        {"release", release}, {"cancel", cancel}, {"close", close_client}, {"get", get},
    };
    for (size_t i = 0; i < sizeof verbs / sizeof *verbs; i++)
        if (strcmp(verbs[i].name, r->verb) == 0) return verbs[i].run(r);
    return reply(r, "unknown request");
}

static const char *describe(int code) {
    switch (code) {
    case LEASEHOLD_IDENTITY_REFUSED: return "identity_refused";
    case LEASEHOLD_PERMISSION_DENIED: return "permission_denied";
    case LEASEHOLD_BAD_HANDLE: case LEASEHOLD_CANCELLED: return "closed";
    case LEASEHOLD_HELD: case LEASEHOLD_ALREADY_HELD: case LEASEHOLD_ALREADY_QUEUED:
    case LEASEHOLD_TIMED_OUT: return "taken";
    case LEASEHOLD_NO_QUORUM: case LEASEHOLD_UNREACHABLE: case LEASEHOLD_DEADLINE: return "away";
    case LEASEHOLD_LEASE_LOST: case LEASEHOLD_LEASE_DEAD: case LEASEHOLD_NOT_OWNER:
    case LEASEHOLD_EXPIRED: return "lost";
    default: return leasehold_strerror(code);
    }
}

static void *serve(void *argument) {
    request *r = argument;
    pthread_mutex_lock(&mutex);
    sem_post(&begun);
    r->self->owner = r->target->owner;
    int code = perform(r);
    printf("%td %s\n", r->self - objects, code == 0 ? r->reply : describe(code));
    fflush(stdout);
    pthread_mutex_unlock(&mutex);
    free(r);
    return NULL;
}

int main(void) {
    request read = {.reply = "ok"};
    CHECK(sem_init(&begun, 0, 0) == 0);
    while (fgets(read.line, sizeof read.line, stdin)) {
        size_t id;
        CHECK(sscanf(read.line, "%zu %15s %255s", &id, read.verb, read.target_name) == 3);
        CHECK(id < REQUESTS_MAX);
        read.self = &objects[id];
        read.target = &objects[strcmp(read.verb, "connect") ? atol(read.target_name) : 0];
        request *r = malloc(sizeof read);
        CHECK(r != NULL);
        *r = read;
        start(serve, r);
        sem_wait(&begun); /* So a request never overtakes the one that it refers to. */
    }
    return 0;
}
