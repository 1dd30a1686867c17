/* Books orders under a lock for each account, and keeps each lock until somebody else wants it.
 * Each line of the input is an order: the number of an account, below 1,000.
 *
 *     cc -o accounts accounts.c $(pkg-config --cflags --libs leasehold)
 *     printf '7\n7\n42\n' | ./accounts 127.0.0.1:7400
 *
 * The loop never waits for a lock. If it did, two such programs could each wait for an account
 * that the other one keeps. */
#include <leasehold.h>

#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { ACCOUNTS = 1000, BOOKING_NS = 5000000 /* the longest time that a booking takes */ };

static struct account {
    leasehold_lock lock; /* requested or held; 0 if neither */
    bool is_granted;
    long orders;         /* not booked yet */
} accounts[ACCOUNTS];

static long open_orders;
static leasehold_session session;
static leasehold_error error;

static void fail(const char *text) {
    fprintf(stderr, "accounts: %s\n", text);
    exit(1);
}

static void give_back(struct account *account) {
    leasehold_release(account->lock, 0, NULL);
    account->lock.id = 0;
    account->is_granted = false;
}

/* Books the orders of an account, or asks for its lock. */
static void serve(struct account *account) {
    int number = (int)(account - accounts);
    while (account->is_granted && account->orders > 0) {
        bool is_valid = leasehold_remaining_ns(account->lock) > BOOKING_NS;
        if (is_valid) {
            unsigned long long token = leasehold_token(account->lock);
            printf("account %d, token %llu\n", number, token);
            account->orders--;
            open_orders--;
        }
        /* The first call of leasehold_wanted also turns LEASEHOLD_EVENT_WANTED on. */
        if (!is_valid || leasehold_wanted(account->lock)) give_back(account);
    }
    if (account->orders == 0 || account->lock.id != 0) return;
    char key[32];
    snprintf(key, sizeof key, "accounts/%d", number);
    leasehold_options options = leasehold_default_options();
    options.patient = 1;
    options.user = account;
    if (leasehold_begin(session, key, LEASEHOLD_FOREVER, &options, &account->lock, &error))
        fail(error.text);
}

static void handle(const leasehold_event *event, void *context) {
    struct account *account = event->user;
    (void)context;
    switch (event->kind) {
    case LEASEHOLD_EVENT_GRANTED:
        /* Somebody else may have changed the account: a real service reads it again here. */
        account->is_granted = true;
        break;
    case LEASEHOLD_EVENT_WANTED:
    case LEASEHOLD_EVENT_LOST:
        give_back(account);
        break;
    case LEASEHOLD_EVENT_FAILED:
        fail(leasehold_strerror(event->code));
    }
    serve(account);
}

/* Returns false at the end of the input. */
static bool read_orders(void) {
    static int number, digits;
    char bytes[4096];
    ssize_t len = read(STDIN_FILENO, bytes, sizeof bytes);
    for (ssize_t at = 0; at < len; at++) {
        if (bytes[at] == '\n' && digits > 0) {
            accounts[number].orders++;
            open_orders++;
            serve(&accounts[number]);
            number = digits = 0;
        } else if (bytes[at] >= '0' && bytes[at] <= '9' && digits++ < 3) {
            number = 10 * number + bytes[at] - '0';
        } else {
            fail("each line must be a number below 1000");
        }
    }
    if (len < 0 || (len == 0 && digits > 0)) fail("the input was cut off");
    return len > 0;
}

int main(int argc, char **argv) {
    leasehold_client client;
    if (leasehold_open(argc > 1 ? argv[1] : "127.0.0.1:7400", LEASEHOLD_FOREVER, &client, &error) ||
        leasehold_session_open(client, 15000, &session, &error))
        fail(error.text);
    struct pollfd sources[] = {{STDIN_FILENO, POLLIN, 0}, {leasehold_fd(client), POLLIN, 0}};
    while (sources[0].fd >= 0 || open_orders > 0) {
        if (poll(sources, 2, -1) < 0) continue;
        if (sources[0].revents && !read_orders()) sources[0].fd = -1;
        if (leasehold_dispatch(client, 0, handle, NULL, &error)) fail(error.text);
        fflush(stdout);
    }
    if (leasehold_close(client, LEASEHOLD_FOREVER, &error)) fail(error.text);
    return 0;
}
