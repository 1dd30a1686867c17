/* Every request can be begun, and its answer is an event. */
#include "check.h"

static leasehold_client client;
static heard all;
static leasehold_call call;
static int user;

/* Dispatches until the call is answered, with this code. */
static void hear_answer(int code) {
    all.source = 0;
    while (all.source != call.id) OK(leasehold_dispatch(client, LEASEHOLD_FOREVER, hear, &all, &error));
    CHECK(all.code == code && all.user == &user);
}

static void confirmed(void) {
    hear_answer(0);
    OK(leasehold_await_call(call, 0, NULL, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_call_end(call, &error));
}

static const leasehold_answer *answer_of(void) {
    const leasehold_answer *answer, *again;
    OK(leasehold_await_call(call, LEASEHOLD_FOREVER, &answer, &error));
    OK(leasehold_await_call(call, 0, &again, &error));
    CHECK(answer == again);
    return answer;
}

static void changes(leasehold_session session) {
    leasehold_lock lock = lock_of(session, "calls/a");
    uint64_t token = leasehold_token(lock);
    OK(leasehold_begin_set_value(lock, "new", 3, &user, &call, &error));
    confirmed();
    OK(leasehold_begin_get(client, "calls/a", 0, &user, &call, &error));
    hear_answer(0);
    const leasehold_answer *answer = answer_of();
    CHECK(answer->keys_len == 1 && strcmp(leasehold_key_at(answer, 0)->holders[0].value, "new") == 0);
    OK(leasehold_call_end(call, &error));
    OK(leasehold_begin_downgrade(lock, &user, &call, &error));
    confirmed();
    OK(leasehold_begin_upgrade(lock, &user, &call, &error));
    confirmed();
    CHECK(leasehold_token(lock) > token);
    OK(leasehold_begin_renew(lock, &user, &call, &error));
    confirmed();
    OK(leasehold_begin_grant_of(lock, 0, &user, &call, &error));
    CHECK(answer_of()->grant->token == leasehold_token(lock));
    OK(leasehold_call_end(call, &error));

    OK(leasehold_begin_request_release(client, "calls/a", token, "stale", 1000, &user, &call, &error));
    hear_answer(LEASEHOLD_NOT_OWNER);
    FAILS(LEASEHOLD_NOT_OWNER, leasehold_await_call(call, 0, &answer, &error));
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_call_end(call, &error));

    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_begin_release(lock, &user, NULL, &error));
    CHECK(leasehold_remaining_ns(lock) > 0);
    OK(leasehold_begin_release(lock, &user, &call, &error));
    CHECK(leasehold_remaining_ns(lock) == 0);
    confirmed();
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_begin_release(lock, &user, &call, &error));
}

static void several(leasehold_session session, leasehold_session other) {
    const char *keys[] = {"calls/list/c", "calls/list/a", "calls/list/b"};
    leasehold_options options = leasehold_default_options();
    leasehold_lock waiter;
    options.user = &user;
    OK(leasehold_begin_acquire_each(session, keys, 3, LEASEHOLD_FOREVER, &options, &call, &error));
    hear_answer(0);
    CHECK(answer_of()->locks_len == 3);
    leasehold_lock first = answer_of()->locks[1];
    OK(leasehold_call_end(call, &error));

    OK(leasehold_begin(other, "calls/list/a", LEASEHOLD_FOREVER, NULL, &waiter, &error));
    OK(leasehold_begin_request_takeover(waiter, "my turn", 1000, &user, &call, &error));
    confirmed();
    OK(leasehold_begin_position(waiter, &user, &call, &error));
    CHECK(answer_of()->ahead == 0 && answer_of()->waiters == 1);
    OK(leasehold_call_end(call, &error));

    OK(leasehold_begin_list(client, "calls/list/", NULL, 2, 0, &user, &call, &error));
    const leasehold_answer *answer = answer_of();
    const leasehold_key *a = leasehold_key_at(answer, 0), *b = leasehold_key_at(answer, 1);
    CHECK(answer->keys_len == 2 && answer->more == 1 && answer->claims_len == 3);
    CHECK(a->holders == answer->claims && a->waiters == a->holders + 1 && b->holders == a->holders + 2);
    CHECK(a->holders[0].token == leasehold_token(first) && strcmp(b->key, "calls/list/b") == 0);
    CHECK(b->key >= answer->texts && b->key + b->key_len < answer->texts + answer->texts_len);
    OK(leasehold_call_end(call, &error));

    /* The locks of a call that has ended are released when they arrive. */
    OK(leasehold_release(waiter, LEASEHOLD_FOREVER, &error));
    OK(leasehold_begin_acquire_each(other, keys, 3, LEASEHOLD_FOREVER, &options, &call, &error));
    FAILS(LEASEHOLD_PENDING, leasehold_await_call(call, 20, NULL, &error));
    OK(leasehold_call_end(call, &error));
    OK(leasehold_begin_session_close(session, &user, &call, &error));
    OK(leasehold_await_call(call, LEASEHOLD_FOREVER, NULL, &error));
    lock_of(session_of(client, 600000), "calls/list/a");
}

static void hand_over(leasehold_session session) {
    char text[LEASEHOLD_HANDOVER_SIZE];
    leasehold_options options = leasehold_default_options();
    leasehold_lock lock;
    options.own_ttl_ms = 600000;
    OK(leasehold_acquire(session, "calls/handed", 0, &options, &lock, &error));
    uint64_t token = leasehold_token(lock);
    OK(leasehold_hand_over(lock, text, sizeof text, &error));
    OK(leasehold_begin_take_over(client, text, &user, &call, &error));
    CHECK(leasehold_token(answer_of()->locks[0]) == token);
    OK(leasehold_call_end(call, &error));
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    client = connect_to(argv[1]);
    leasehold_session session = session_of(client, 600000), other = session_of(client, 600000);
    changes(session);
    hand_over(session);
    several(session, other);

    /* Calls outlast the close, and none claims that a request which was sent had no effect. */
    leasehold_call crossing;
    leasehold_lock last;
    OK(leasehold_begin_get(client, "calls/free", 0, &user, &call, &error));
    const leasehold_answer *answer = answer_of();
    OK(leasehold_acquire(other, "calls/last", 0, NULL, &last, &error));
    OK(leasehold_begin_release(last, &user, &crossing, &error));
    OK(leasehold_close(client, 5000, &error));
    CHECK(strcmp(leasehold_key_at(answer, 0)->key, "calls/free") == 0);
    OK(leasehold_call_end(call, &error));
    int code = leasehold_await_call(crossing, 0, NULL, &error);
    CHECK(code == 0 || (code == LEASEHOLD_BAD_HANDLE && error.applied == -1));
    return 0;
}
