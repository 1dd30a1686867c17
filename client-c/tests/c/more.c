/* Reads, several keys, changes of mode, requests, hand-over and groups; and each of those calls with
 * NULL, with a stale handle, and after a fork. */
#include "check.h"

#include <sys/wait.h>
#include <unistd.h>

#define WAIT LEASEHOLD_FOREVER

typedef struct {
    int keys;
    leasehold_key last;
    uint64_t token;
    char key[64], value[64], waiter[160];
} seen;

static void see(const leasehold_key *key, void *context) {
    seen *all = (seen *)context;
    all->keys++;
    all->last = *key;
    copy(all->key, sizeof all->key, key->key, key->key_len);
    if (key->holders_len > 0) {
        all->token = key->holders[0].token;
        copy(all->value, sizeof all->value, key->holders[0].value, key->holders[0].value_len);
    }
    if (key->waiters_len > 0)
        copy(all->waiter, sizeof all->waiter, key->waiters[0].label, key->waiters[0].label_len);
}

static seen get(leasehold_client client, const char *key) {
    seen all;
    memset(&all, 0, sizeof all);
    OK(leasehold_get(client, key, 0, WAIT, see, &all, &error));
    CHECK(all.keys == 1);
    return all;
}

static leasehold_lock with(leasehold_session session, const char *key, leasehold_options options) {
    leasehold_lock lock;
    OK(leasehold_acquire(session, key, WAIT, &options, &lock, &error));
    return lock;
}

static void reads(leasehold_client client, leasehold_session one, leasehold_session other) {
    leasehold_options options = leasehold_default_options();
    leasehold_lock lock, waiting;
    leasehold_watch watch;
    uint32_t ahead = 9, waiters = 9;
    heard events;
    seen all;
    int code;
    memset(&events, 0, sizeof events);
    options.value = "v";
    options.value_len = 1;
    options.release_requests = 1;
    lock = with(one, "more/read/a", options);
    lock_of(one, "more/read/b");
    OK(leasehold_begin(other, "more/read/a", WAIT, NULL, &waiting, &error));
    do code = leasehold_position(waiting, WAIT, &ahead, &waiters, &error);
    while (code == LEASEHOLD_NOT_QUEUED);
    CHECK(code == 0 && ahead == 0 && waiters == 1);
    FAILS(LEASEHOLD_NOT_QUEUED, leasehold_position(lock, WAIT, &ahead, &waiters, &error));
    all = get(client, "more/read/a");
    CHECK(all.token == leasehold_token(lock) && !strcmp(all.value, "v") && !strcmp(all.waiter, "a&b"));
    all.keys = 0;
    OK(leasehold_list(client, "more/read/", NULL, 0, 0, WAIT, see, &all, &error));
    OK(leasehold_list(client, "more/read/", "more/read/a", 5, 0, WAIT, see, &all, &error));
    CHECK(all.keys == 3 && !strcmp(all.key, "more/read/b"));
    OK(leasehold_list(client, "more/read/", NULL, 1, 0, WAIT, see, &all, &error));
    CHECK(all.keys == 4 && !strcmp(all.key, "more/read/a"));

    OK(leasehold_request_release(client, all.key, all.token, "please", 500, WAIT, &error));
    hear_until(client, &events, LEASEHOLD_EVENT_RELEASE_REQUESTED, 1);
    CHECK(events.source == lock.id && !strcmp(events.value, "please"));
    OK(leasehold_release(waiting, WAIT, &error));
    OK(leasehold_watch_key(client, "more/read/b", NULL, 0, NULL, &watch, &error));
    hear_until(client, &events, LEASEHOLD_EVENT_HELD, 1);
    CHECK(!strcmp(events.key, "more/read/b"));
    OK(leasehold_watch_end(watch, &error));
    OK(leasehold_release(lock, WAIT, &error));
    CHECK(get(client, "more/read/a").last.last_token >= all.token);
}

static void several(leasehold_session one, leasehold_session other) {
    leasehold_want wants[2] = {{"{more}/a", 0, 0, 0, 0}, {"{more}/b", 0, 2, 5, 0}};
    const char *keys[2] = {"more/z", "more/y"};
    leasehold_lock lock, second, each[2];
    leasehold_grant grant;
    OK(leasehold_acquire_all(one, wants, 2, WAIT, NULL, &lock, &error));
    OK(leasehold_grant_of(lock, 1, WAIT, &grant, &error));
    CHECK(grant.token == leasehold_token(lock) + 1 && grant.slots_len == 2 && grant.slots[1] == 1);
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_grant_of(lock, 2, WAIT, &grant, &error));
    FAILS(LEASEHOLD_BAD_COMBINATION, leasehold_downgrade(lock, WAIT, &error));
    OK(leasehold_begin_all(other, wants, 2, WAIT, NULL, &second, &error));
    FAILS(LEASEHOLD_PENDING, leasehold_await(second, 20, &error));
    OK(leasehold_release(lock, WAIT, &error));
    OK(leasehold_await(second, WAIT, &error));
    wants[1].key = wants[0].key;
    FAILS(LEASEHOLD_DUPLICATE_KEY, leasehold_acquire_all(one, wants, 2, 0, NULL, &lock, &error));
    FAILS(LEASEHOLD_BAD_COMBINATION, leasehold_acquire_all(one, NULL, 0, 0, NULL, &lock, &error));
    FAILS(LEASEHOLD_TOO_MANY_ITEMS, leasehold_acquire_all(one, wants, 65, 0, NULL, &lock, &error));
    OK(leasehold_acquire_each(one, keys, 2, WAIT, NULL, each, &error));
    CHECK(leasehold_token(each[0]) > leasehold_token(each[1]));
}

static void changes(leasehold_client client, leasehold_session one, leasehold_session other) {
    leasehold_options shared = leasehold_default_options(), again = shared, own = shared, once = shared;
    leasehold_lock lock, second;
    char text[LEASEHOLD_HANDOVER_SIZE], key[513];
    uint64_t token;
    shared.shared = again.reentrant = 1;
    own.own_ttl_ms = once.min_hold_ms = 60000;
    lock = with(one, "more/mode", shared);
    second = with(other, "more/mode", shared);
    token = leasehold_token(second);
    FAILS(LEASEHOLD_UPGRADE_CONFLICT, leasehold_upgrade(lock, WAIT, &error));
    OK(leasehold_release(second, WAIT, &error));
    OK(leasehold_upgrade(lock, WAIT, &error));
    CHECK(leasehold_token(lock) > token && leasehold_floor(lock) == leasehold_token(lock));
    second = with(one, "more/mode", again);
    CHECK(leasehold_token(second) == leasehold_token(lock));
    OK(leasehold_release(second, WAIT, &error));
    OK(leasehold_downgrade(lock, WAIT, &error));
    with(other, "more/mode", shared);
    FAILS(LEASEHOLD_BAD_COMBINATION, leasehold_hand_over(lock, text, sizeof text, &error));
    CHECK(leasehold_remaining_ns(lock) > 0);

    memset(key, 'k', 512);
    key[512] = 0;
    lock = with(one, key, own);
    token = leasehold_token(lock);
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_hand_over(lock, text, 10, &error));
    OK(leasehold_hand_over(lock, text, sizeof text, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_release(lock, WAIT, &error));
    FAILS(LEASEHOLD_MALFORMED, leasehold_take_over(client, text + 1, NULL, WAIT, &lock, &error));
    OK(leasehold_take_over(client, text, NULL, WAIT, &lock, &error));
    CHECK(leasehold_token(lock) == token);
    OK(leasehold_renew(lock, WAIT, &error));
    OK(leasehold_release(lock, WAIT, &error));

    snprintf(key, sizeof key, "more/once/%d", (int)getpid());
    OK(leasehold_release(with(one, key, once), WAIT, &error));
    FAILS(LEASEHOLD_HELD, leasehold_acquire(other, key, 0, NULL, &lock, &error));
}

/* A partition that is not released loses its lock when the grace is over. */
static leasehold_group groups(leasehold_client client) {
    leasehold_group group, other;
    leasehold_lock partition;
    heard events;
    memset(&events, 0, sizeof events);
    OK(leasehold_join(client, "more/group", 1, 30000, 1000, NULL, WAIT, &group, &error));
    FAILS(LEASEHOLD_LIMIT_MISMATCH,
          leasehold_join(client, "more/group", 2, 30000, 0, NULL, WAIT, &other, &error));
    hear_until(client, &events, LEASEHOLD_EVENT_PARTITION, 1);
    partition.id = events.source;
    CHECK(leasehold_token(partition) == events.token && leasehold_remaining_ns(partition) > 0);
    OK(leasehold_leave(group, &error));
    hear_until(client, &events, LEASEHOLD_EVENT_LEFT, 1);
    hear_until(client, &events, LEASEHOLD_EVENT_LOST, 1);
    FAILS(LEASEHOLD_GRACE_OVER, leasehold_await(partition, 0, &error));
    FAILS(LEASEHOLD_NOT_OWNER, leasehold_release(partition, WAIT, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_leave(group, &error));
    /* This one is still a member when its client is closed. */
    OK(leasehold_join(client, "more/group", 2, 30000, 0, NULL, WAIT, &group, &error));
    hear_until(client, &events, LEASEHOLD_EVENT_PARTITION, 3);
    return group;
}

/* With `bad`, the arguments are NULL; otherwise the handles must be refused. */
static void refused(int code, int bad, leasehold_client client, leasehold_session session,
                    leasehold_lock lock, leasehold_group group, const char *handover) {
    const char *key = bad ? NULL : "k";
    leasehold_want want = {key, 0, 0, 0, 0};
    char text[LEASEHOLD_HANDOVER_SIZE];
    leasehold_grant grant;
    leasehold_watch watch;
    leasehold_lock got;
    uint32_t number;
    seen all;
    FAILS(code, leasehold_get(client, "k", 0, WAIT, bad ? NULL : see, &all, &error));
    FAILS(code, leasehold_list(client, key, NULL, 0, 0, WAIT, see, &all, &error));
    FAILS(code, leasehold_request_release(client, "k", 1, key, 0, WAIT, &error));
    FAILS(code, leasehold_watch_key(client, key, NULL, 0, NULL, &watch, &error));
    FAILS(code, leasehold_take_over(client, bad ? NULL : handover, NULL, WAIT, &got, &error));
    FAILS(code, leasehold_join(client, key, 1, 1000, 0, NULL, WAIT, &group, &error));
    FAILS(code, leasehold_acquire_all(session, &want, 1, 0, NULL, &got, &error));
    FAILS(code, leasehold_begin_all(session, bad ? NULL : &want, 1, 0, NULL, &got, &error));
    FAILS(code, leasehold_acquire_each(session, &key, 1, 0, NULL, &got, &error));
    FAILS(code, leasehold_position(lock, WAIT, &number, bad ? NULL : &number, &error));
    FAILS(code, leasehold_grant_of(lock, 0, WAIT, bad ? NULL : &grant, &error));
    FAILS(code, leasehold_hand_over(lock, bad ? NULL : text, sizeof text, &error));
    if (bad) {
        FAILS(code, leasehold_open_with("a:1", &key, 1, 0, &client, &error));
        return;
    }
    FAILS(code, leasehold_upgrade(lock, WAIT, &error));
    FAILS(code, leasehold_downgrade(lock, WAIT, &error));
    FAILS(code, leasehold_renew(lock, WAIT, &error));
    FAILS(code, leasehold_leave(group, &error));
}

int main(int argc, char **argv) {
    const char *label = "label=a&b";
    leasehold_options own = leasehold_default_options();
    char handover[LEASEHOLD_HANDOVER_SIZE];
    leasehold_session one, other;
    leasehold_client client;
    leasehold_group group;
    leasehold_lock lock;
    int status;
    CHECK(argc == 2);
    OK(leasehold_open_with(argv[1], &label, 1, 10000, &client, &error));
    one = session_of(client, 30000);
    other = session_of(client, 30000);
    reads(client, one, other);
    several(one, other);
    changes(client, one, other);
    group = groups(client);
    own.own_ttl_ms = 3000;
    OK(leasehold_hand_over(with(one, "more/left", own), handover, sizeof handover, &error));
    lock = lock_of(one, "more/kept");
    refused(LEASEHOLD_BAD_ARGUMENT, 1, client, one, lock, group, handover);
    if (fork() == 0) {
        refused(LEASEHOLD_FORKED, 0, client, one, lock, group, handover);
        /* An exit would count what the parent's threads own as leaked. */
        execl("/bin/true", "true", (char *)NULL);
        _exit(1);
    }
    CHECK(wait(&status) > 0 && status == 0);
    OK(leasehold_close(client, WAIT, &error));
    refused(LEASEHOLD_BAD_HANDLE, 0, client, one, lock, group, handover);
    return 0;
}
