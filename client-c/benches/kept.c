/* Keeps locks, and prints the mean time of a use and the median time until a contender has one of
 * them, in nanoseconds.
 *
 *     kept CLUSTER-ADDRESS */
#include <leasehold.h>

#include <stdio.h>

#include "timing.h"

enum { KEPT = 1000, PASSES = 2000 };

int main(int argc, char **argv) {
    static char keys[KEPT][24];
    static leasehold_lock locks[KEPT];
    static int64_t took_ns[KEPT];
    leasehold_client clients[2];
    leasehold_session sessions[2];
    for (int n = 0; n < 2; n++)
        if (argc != 2 || leasehold_open(argv[1], LEASEHOLD_FOREVER, &clients[n], NULL) ||
            leasehold_session_open(clients[n], 60000, &sessions[n], NULL))
            return 1;
    for (int n = 0; n < KEPT; n++) {
        snprintf(keys[n], sizeof keys[n], "kept/%d", n);
        if (leasehold_acquire(sessions[0], keys[n], LEASEHOLD_FOREVER, NULL, &locks[n], NULL) ||
            leasehold_wanted(locks[n]))
            return 1;
    }

    int64_t before = now_ns();
    for (int pass = 0; pass < PASSES; pass++)
        for (int n = 0; n < KEPT; n++)
            if (leasehold_wanted(locks[n]) || leasehold_remaining_ns(locks[n]) == 0 ||
                leasehold_token(locks[n]) == 0)
                return 1;
    int64_t use_ns = (now_ns() - before) / (PASSES * KEPT);

    for (int n = 0; n < KEPT; n++) {
        leasehold_lock next;
        before = now_ns();
        if (leasehold_begin(sessions[1], keys[n], LEASEHOLD_FOREVER, NULL, &next, NULL) ||
            leasehold_await_wanted(locks[n], LEASEHOLD_FOREVER, NULL) ||
            leasehold_release(locks[n], 0, NULL) || leasehold_await(next, LEASEHOLD_FOREVER, NULL))
            return 1;
        took_ns[n] = now_ns() - before;
    }
    qsort(took_ns, KEPT, sizeof *took_ns, ascending);
    printf("%lld %lld\n", (long long)use_ns, (long long)took_ns[KEPT / 2]);
    return leasehold_close(clients[0], 5000, NULL) || leasehold_close(clients[1], 5000, NULL);
}
