/* An order router with a hot standby.
 *
 * Start any number of these. One of them leads and sends orders; the others are connected and wait.
 * When the leader dies, hangs or is cut off, the next one takes over when the lease has run out.
 * When the leader gets SIGTERM, or dies under `leasehold guard`, the next one takes over within
 * milliseconds.
 *
 *     [TTL_MS=250] [HEALTH_FILE=/run/gateway/healthy] gateway CLUSTER-ADDRESS EXCHANGE-PORT NAME [preferred]
 *
 * Three things keep a stale leader from doing harm. The gateway asks for the remaining time before
 * each order. After a loss, a lock-delay lets its last order arrive before the next leader begins.
 * And the exchange knows the token of the newest leader and refuses orders with a lower
 * one, which also holds if this process was paused between the question and the order.
 *
 * `leasehold request-release gateways/eu --to NAME --reason TEXT --wait` switches over. A preferred
 * gateway requests that itself, once. HEALTH_FILE is touched while this gateway leads or could lead.
 *
 * The exchange speaks lines over TCP on this machine: "logon TOKEN" is answered by "next NUMBER",
 * and "order TOKEN NUMBER" by "accepted". Both are answered by "refused" if a newer leader has
 * logged on. */
#include <leasehold.h>

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

/* How fast a frozen leader is replaced, unless the environment has a TTL_MS. */
#ifndef TTL_MS
#define TTL_MS 2000
#endif
/* An order that is on its way arrives within this time. */
#ifndef LOCK_DELAY_MS
#define LOCK_DELAY_MS 20
#endif
/* An order is on its way to the exchange within this time, or is not sent. */
#define ORDER_NS 10000000
/* How often a standby looks whether it should end. */
#define LOOK_MS 100
/* An exchange that does not answer for so long is gone. */
#define ANSWER_S 1
/* A leader that finishes no order for so long is stuck. */
#define PROGRESS_MS 1500

static volatile sig_atomic_t stopping;

static void stop(int signal) {
    (void)signal;
    stopping = 1;
}

typedef struct {
    int fd;
    FILE *answers;
} exchange;

typedef enum { ACCEPTED, REFUSED, GONE } answer;

/* Reads one line, without its end. Returns 0 if the exchange is gone. */
static int read_line(exchange from, char *line, size_t size) {
    size_t len = 0;
    while (len < size) {
        int next = getc(from.answers);
        /* Signals interrupt a read that has a timeout, even with SA_RESTART. */
        if (next == EOF && !feof(from.answers) && errno == EINTR) continue;
        if (next == EOF) return 0;
        line[len++] = next == '\n' ? '\0' : (char)next;
        if (next == '\n') return 1;
    }
    return 0;
}

/* Sends one line and reads the answer in its place. */
static answer ask(exchange to, char *line, size_t size) {
    size_t len = strlen(line);
    if (send(to.fd, line, len, MSG_NOSIGNAL) != (ssize_t)len) return GONE;
    if (!read_line(to, line, size)) return GONE;
    return strcmp(line, "refused") == 0 ? REFUSED : ACCEPTED;
}

static answer log_on(exchange to, uint64_t token, unsigned long *next) {
    char line[64];
    answer got;
    snprintf(line, sizeof line, "logon %llu\n", (unsigned long long)token);
    got = ask(to, line, sizeof line);
    return got == ACCEPTED && sscanf(line, "next %lu", next) != 1 ? GONE : got;
}

static answer order(exchange to, uint64_t token, unsigned long number) {
    char line[64];
    snprintf(line, sizeof line, "order %llu %lu\n", (unsigned long long)token, number);
    return ask(to, line, sizeof line);
}

/* The end of the connection is all that the exchange sends unasked. */
static bool is_closed(exchange to) {
    struct pollfd readable = {to.fd, POLLIN, 0};
    return poll(&readable, 1, 0) > 0;
}

static exchange connect_to_exchange(int port) {
    const struct timeval patience = {ANSWER_S, 0};
    struct sockaddr_in address;
    exchange to = {socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), NULL};
    memset(&address, 0, sizeof address);
    address.sin_family = AF_INET;
    address.sin_port = htons((uint16_t)port);
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    if (to.fd >= 0 && setsockopt(to.fd, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience) == 0 &&
        connect(to.fd, (struct sockaddr *)&address, sizeof address) == 0)
        to.answers = fdopen(to.fd, "r");
    return to;
}

static void pause_ms(long ms) {
    const struct timespec pause = {0, ms * 1000000};
    nanosleep(&pause, NULL);
}

static int64_t now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

typedef struct {
    const char *name;
    int64_t ttl_ms;
    leasehold_client client;
    leasehold_session session;
    exchange to;
    /* NULL if there is none. */
    const char *health_file;
    bool has_failed;
    /* Whether this gateway is preferred, and has neither asked to lead nor led. If it asked again,
     * it would undo an operator's switch-over. */
    bool wants_takeover;
    /* Since when it stands by with a healthy session; 0 if it does not. */
    int64_t ready_since_ms;
    bool is_release_requested;
} gateway;

static void on_event(const leasehold_event *event, void *context) {
    gateway *self = (gateway *)context;
    switch (event->kind) {
    case LEASEHOLD_EVENT_STANDBY_READY:
        printf("%s stands by\n", self->name);
        self->ready_since_ms = now_ms();
        break;
    case LEASEHOLD_EVENT_STANDBY_AT_RISK:
    case LEASEHOLD_EVENT_STANDBY_LOST:
        self->ready_since_ms = 0;
        break;
    case LEASEHOLD_EVENT_RELEASE_REQUESTED:
        self->is_release_requested = true;
        break;
    case LEASEHOLD_EVENT_FAILED:
        fprintf(stderr, "%s\n", leasehold_strerror(event->code));
        break;
    default:
        break;
    }
}

/* The file's age also shows a gateway that hangs or has crashed. Only this function creates the
 * file, because a new file looks healthy. A gateway that cannot write the file stops. */
static void report_health(gateway *self) {
    int fd;
    if (self->health_file == NULL) return;
    fd = open(self->health_file, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    if (fd < 0 || futimens(fd, NULL) != 0) {
        perror(self->health_file);
        self->has_failed = true;
        stopping = 1;
    }
    if (fd >= 0) close(fd);
}

/* Waits for the leadership. Returns false if the request has failed, the exchange is gone, or the
 * gateway should end. */
static bool stand_by(gateway *self, leasehold_lock request) {
    leasehold_error error;
    self->ready_since_ms = 0;
    self->is_release_requested = false;
    leasehold_follow_standby(request, NULL);
    while (!stopping) {
        int code = leasehold_await(request, LOOK_MS, &error);
        if (code == 0) return true;
        if (code != LEASEHOLD_PENDING) {
            fprintf(stderr, "%s\n", error.text);
            return false;
        }
        leasehold_dispatch(self->client, 0, on_event, self, NULL);
        if (is_closed(self->to)) {
            fprintf(stderr, "the exchange is gone\n");
            return false;
        }
        if (self->ready_since_ms == 0) continue;
        report_health(self);
        /* The delay lets the others work if this gateway crashes again and again. */
        if (self->wants_takeover && now_ms() - self->ready_since_ms >= 2 * self->ttl_ms) {
            self->wants_takeover = false;
            if (leasehold_request_takeover(request, "preferred", 1000, 1000, &error))
                fprintf(stderr, "%s\n", error.text);
        }
    }
    return false;
}

/* Sends orders for as long as this process leads, and then gives the leadership up. */
static answer lead(gateway *self, leasehold_lock leadership) {
    unsigned long long token = leasehold_token(leadership);
    unsigned long number;
    bool is_planned = false;
    answer got = log_on(self->to, token, &number);
    self->wants_takeover = false;
    if (got == ACCEPTED) printf("%s leads from order %lu on, token %llu\n", self->name, number, token);
    while (got == ACCEPTED && !is_planned && leasehold_remaining_ns(leadership) > ORDER_NS) {
        got = order(self->to, token, number++);
        if (got != ACCEPTED) break;
        leasehold_progress(leadership);
        report_health(self);
        leasehold_dispatch(self->client, 0, on_event, self, NULL);
        is_planned = stopping || self->is_release_requested;
        if (!is_planned) pause_ms(1);
    }
    if (is_planned) {
        /* Every order is answered, so the next leader may begin at once. */
        int code = leasehold_release(leadership, 1000, NULL);
        bool was_lost = code == LEASEHOLD_LEASE_DEAD || code == LEASEHOLD_NOT_OWNER;
        printf("%s has %s token %llu\n", self->name, was_lost ? "lost" : "released", token);
    } else {
        /* Unlike a release, this is followed by the lock-delay. */
        leasehold_abandon(leadership, NULL);
        printf("%s has lost token %llu\n", self->name, token);
    }
    return got;
}

/* Stands by and leads once. Returns false if this gateway is of no use any more, because it has
 * lost the exchange or the cluster refuses it. */
static bool campaign(gateway *self) {
    leasehold_options options = leasehold_default_options();
    leasehold_lock request;
    leasehold_error error;
    options.value = self->name;
    options.value_len = strlen(self->name);
    options.patient = 1; /* A standby stays one through outages and pauses. */
    options.progress_timeout_ms = PROGRESS_MS;
    options.lock_delay_ms = LOCK_DELAY_MS;
    options.release_requests = 1;
    if (leasehold_begin(self->session, "gateways/eu", LEASEHOLD_FOREVER, &options, &request, &error)) {
        fprintf(stderr, "%s\n", error.text);
        return false;
    }
    if (!stand_by(self, request)) {
        /* Leaves the queue. A patient request fails only if another one would fail too. */
        leasehold_release(request, 1000, NULL);
        return stopping;
    }
    if (lead(self, request) == GONE) {
        fprintf(stderr, "the exchange is gone\n");
        return false;
    }
    return true;
}

/* Connects with the gateway's name as its label, by which a switch-over finds it. A gateway that
 * starts during an outage keeps trying. */
static int connect_to_cluster(gateway *self, const char *address, leasehold_error *error) {
    char label[256];
    const char *settings[] = {label};
    int code;
    snprintf(label, sizeof label, "label=%s", self->name);
    while ((code = leasehold_open_with(address, settings, 1, 10000, &self->client, error)) ==
           LEASEHOLD_UNREACHABLE) {
        fprintf(stderr, "%s\n", error->text);
        pause_ms(LOOK_MS);
    }
    return code || leasehold_session_open(self->client, self->ttl_ms, &self->session, error);
}

int main(int argc, char **argv) {
    const char *ttl_ms = getenv("TTL_MS");
    struct sigaction action;
    leasehold_error error;
    gateway self;
    bool useful = true;
    memset(&self, 0, sizeof self);
    self.wants_takeover = argc == 5 && strcmp(argv[4], "preferred") == 0;
    if (argc != 4 && !self.wants_takeover) {
        fprintf(stderr, "usage: gateway CLUSTER-ADDRESS EXCHANGE-PORT NAME [preferred]\n");
        return 2;
    }
    setvbuf(stdout, NULL, _IOLBF, 0);
    self.name = argv[3];
    self.health_file = getenv("HEALTH_FILE");
    self.ttl_ms = ttl_ms ? atol(ttl_ms) : TTL_MS;
    self.to = connect_to_exchange(atoi(argv[2]));
    if (self.to.answers == NULL) {
        perror("the exchange");
        return 1;
    }
    if (connect_to_cluster(&self, argv[1], &error)) {
        fprintf(stderr, "%s\n", error.text);
        return 1;
    }
    memset(&action, 0, sizeof action);
    action.sa_handler = stop;
    action.sa_flags = SA_RESTART;
    sigaction(SIGTERM, &action, NULL);
    while (!stopping && useful) useful = campaign(&self);
    leasehold_close(self.client, 1000, NULL);
    fclose(self.to.answers);
    return useful && !self.has_failed ? 0 : 1;
}
