/* leasehold_pool_open. The tests of Python and Java also run pools under a quota. */
#include "check.h"

enum { READERS = 20 };

static void count_holders(const leasehold_key *key, void *holders) {
    *(uint32_t *)holders = key->holders_total;
}

static uint32_t holders_of(leasehold_client client, const char *key) {
    uint32_t holders = 0;
    OK(leasehold_get(client, key, 0, LEASEHOLD_FOREVER, count_holders, &holders, &error));
    return holders;
}

static void requests_share_a_semaphore(leasehold_session pool) {
    leasehold_options options = leasehold_default_options();
    options.permits = 1;
    options.limit = 2;
    leasehold_lock first, second, third;
    OK(leasehold_acquire(pool, "pool/permits", 0, &options, &first, &error));
    OK(leasehold_acquire(pool, "pool/permits", 0, &options, &second, &error));
    FAILS(LEASEHOLD_HELD, leasehold_acquire(pool, "pool/permits", 0, &options, &third, &error));
    OK(leasehold_begin(pool, "pool/permits", LEASEHOLD_FOREVER, &options, &third, &error));
    OK(leasehold_release(second, LEASEHOLD_FOREVER, &error));
    OK(leasehold_await(third, LEASEHOLD_FOREVER, &error));
    CHECK(leasehold_remaining_ns(first) > 0);
}

/* The session of an abandoned lock keeps the key during the lock-delay. */
static void an_abandoned_lock_blocks_only_its_own_permit(leasehold_session pool) {
    leasehold_options options = leasehold_default_options();
    options.permits = 1;
    options.limit = 2;
    options.lock_delay_ms = 60000;
    leasehold_lock abandoned, next, refused;
    OK(leasehold_acquire(pool, "pool/abandoned", 0, &options, &abandoned, &error));
    OK(leasehold_abandon(abandoned, &error));
    OK(leasehold_acquire(pool, "pool/abandoned", 30000, &options, &next, &error));
    FAILS(LEASEHOLD_HELD, leasehold_acquire(pool, "pool/abandoned", 0, &options, &refused, &error));
    OK(leasehold_release(next, LEASEHOLD_FOREVER, &error));
}

static void exclusive_requests_share_a_session_in_order(leasehold_session pool) {
    leasehold_lock locks[5], refused;
    for (int n = 0; n < 5; n++)
        OK(leasehold_begin(pool, "pool/exclusive", LEASEHOLD_FOREVER, NULL, &locks[n], &error));
    for (int n = 0; n < 5; n++) {
        OK(leasehold_await(locks[n], LEASEHOLD_FOREVER, &error));
        FAILS(LEASEHOLD_ALREADY_HELD,
              leasehold_acquire(pool, "pool/exclusive", 0, NULL, &refused, &error));
        OK(leasehold_release(locks[n], LEASEHOLD_FOREVER, &error));
    }
}

static void wrong_requests_are_refused(leasehold_client client, leasehold_session pool) {
    leasehold_options options = leasehold_default_options();
    leasehold_want want = {"pool/several", 0, 0, 0, 0};
    leasehold_lock lock;
    FAILS(LEASEHOLD_BAD_COMBINATION, leasehold_acquire_all(pool, &want, 1, 0, NULL, &lock, &error));
    FAILS(LEASEHOLD_BAD_COMBINATION,
          leasehold_acquire_each(pool, &want.key, 1, 0, NULL, &lock, &error));
    options.shared = 1;
    FAILS(LEASEHOLD_KEY_EMPTY, leasehold_begin(pool, "", 0, &options, &lock, &error));
    options.reentrant = 1;
    FAILS(LEASEHOLD_BAD_COMBINATION, leasehold_begin(pool, "pool/again", 0, &options, &lock, &error));
    FAILS(LEASEHOLD_TTL_OUT_OF_RANGE, leasehold_pool_open(client, 249, &pool, &error));
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    leasehold_client client = connect_to(argv[1]);
    leasehold_session pool;
    OK(leasehold_pool_open(client, 60000, &pool, &error));
    requests_share_a_semaphore(pool);
    an_abandoned_lock_blocks_only_its_own_permit(pool);
    exclusive_requests_share_a_session_in_order(pool);
    wrong_requests_are_refused(client, pool);

    leasehold_options options = leasehold_default_options();
    options.shared = 1;
    leasehold_lock readers[READERS], late;
    for (int n = 0; n < READERS; n++)
        OK(leasehold_acquire(pool, "pool/shared", 0, &options, &readers[n], &error));
    CHECK(holders_of(client, "pool/shared") == READERS);

    OK(leasehold_session_close(pool, LEASEHOLD_FOREVER, &error));
    CHECK(holders_of(client, "pool/shared") == 0);
    for (int n = 0; n < READERS; n++) {
        FAILS(LEASEHOLD_SESSION_CLOSED, leasehold_await(readers[n], 0, &error));
        CHECK(leasehold_release(readers[n], LEASEHOLD_FOREVER, NULL) != 0);
    }
    FAILS(LEASEHOLD_BAD_HANDLE, leasehold_begin(pool, "pool/shared", 0, &options, &late, &error));
    return leasehold_close(client, LEASEHOLD_FOREVER, NULL);
}
