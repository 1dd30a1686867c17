/* A trading gateway with a hot standby.
 *
 * Start any number of these. One of them leads and sends orders; the others are connected and wait.
 * When the leader dies, hangs or is cut off, the next one takes over when the lease has run out.
 * When the leader gets SIGTERM, or dies under `leasehold guard`, the next one takes over within
 * milliseconds.
 *
 *     gateway CLUSTER-ADDRESS EXCHANGE-PORT NAME
 *
 * Two things keep a stale leader from doing harm. The gateway asks for the remaining time before
 * each order. And the exchange knows the token of the newest leader and refuses orders with a lower
 * one, which also holds if this process was paused between the question and the order.
 *
 * The exchange speaks lines over TCP on this machine: "logon TOKEN" is answered by "next NUMBER",
 * and "order TOKEN NUMBER" by "accepted". Both are answered by "refused" if a newer leader has
 * logged on. */
#include <leasehold.h>

#include <arpa/inet.h>
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

/* How fast a frozen leader is replaced. */
#ifndef TTL_MS
#define TTL_MS 2000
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

/* Sends orders for as long as this process leads. */
static answer lead(leasehold_lock leadership, exchange to, const char *name) {
    uint64_t token = leasehold_token(leadership);
    unsigned long number;
    answer got = log_on(to, token, &number);
    if (got == ACCEPTED)
        printf("%s leads from order %lu on, token %llu\n", name, number, (unsigned long long)token);
    while (got == ACCEPTED && !stopping && leasehold_remaining_ns(leadership) > ORDER_NS) {
        got = order(to, token, number++);
        leasehold_progress(leadership);
        pause_ms(1);
    }
    return got;
}

/* Waits for the leadership, leads, and gives it back. Returns 0 if this gateway is of no use any
 * more, because it has lost the exchange: it must not keep the leadership from the others. */
static int campaign(leasehold_session session, exchange to, const char *name) {
    leasehold_options options = leasehold_default_options();
    leasehold_lock leadership;
    leasehold_error error;
    answer got = ACCEPTED;
    int code;
    options.value = name;
    options.value_len = strlen(name);
    options.patient = 1; /* A standby stays one through outages and pauses. */
    options.progress_timeout_ms = PROGRESS_MS;
    if (leasehold_begin(session, "gateways/eu", LEASEHOLD_FOREVER, &options, &leadership, &error)) {
        fprintf(stderr, "%s\n", error.text);
        pause_ms(LOOK_MS);
        return 1;
    }
    do code = leasehold_await(leadership, LOOK_MS, &error);
    while (code == LEASEHOLD_PENDING && !stopping);
    if (code == 0) {
        got = lead(leadership, to, name);
    } else if (code != LEASEHOLD_PENDING) {
        fprintf(stderr, "%s\n", error.text);
        pause_ms(LOOK_MS);
    }
    /* The next gateway takes over as soon as the cluster has this. After a request that failed there
     * is nothing to release, and this does no harm. */
    leasehold_release(leadership, 1000, NULL);
    return got != GONE;
}

int main(int argc, char **argv) {
    struct sigaction action;
    leasehold_client client;
    leasehold_session session;
    leasehold_error error;
    exchange to;
    int useful = 1;
    if (argc != 4) {
        fprintf(stderr, "usage: gateway CLUSTER-ADDRESS EXCHANGE-PORT NAME\n");
        return 2;
    }
    memset(&action, 0, sizeof action);
    action.sa_handler = stop;
    action.sa_flags = SA_RESTART;
    sigaction(SIGTERM, &action, NULL);
    to = connect_to_exchange(atoi(argv[2]));
    if (to.answers == NULL) {
        perror("the exchange");
        return 1;
    }
    if (leasehold_open(argv[1], LEASEHOLD_FOREVER, &client, &error) ||
        leasehold_session_open(client, TTL_MS, &session, &error)) {
        fprintf(stderr, "%s\n", error.text);
        return 1;
    }
    while (!stopping && useful) useful = campaign(session, to, argv[3]);
    if (!useful) fprintf(stderr, "the exchange is gone\n");
    leasehold_close(client, 1000, NULL);
    fclose(to.answers);
    return useful ? 0 : 1;
}
