/* Prints the median time of an acquire of a free key, and of leasehold_remaining_ns, in nanoseconds.
 * Each byte of input starts one round.
 *
 *     speed CLUSTER-ADDRESS ACQUIRES */
#include <leasehold.h>

#include <stdio.h>

#include "timing.h"

enum { LOOKS_PER_ACQUIRE = 2000 };

int main(int argc, char **argv) {
    leasehold_client client;
    leasehold_session session;
    leasehold_lock lock;
    leasehold_error error;
    int count = argc == 3 ? atoi(argv[2]) : 0;
    int64_t *took_ns = count > 0 ? malloc((size_t)count * sizeof *took_ns) : NULL;
    if (took_ns == NULL || leasehold_open(argv[1], LEASEHOLD_FOREVER, &client, &error) ||
        leasehold_session_open(client, 10000, &session, &error))
        return 1;
    while (getchar() != EOF) {
        for (int n = -count / 10; n < count; n++) { /* the first tenth warms up */
            int64_t before = now_ns();
            if (leasehold_acquire(session, "speed", LEASEHOLD_FOREVER, NULL, &lock, &error)) return 1;
            if (n >= 0) took_ns[n] = now_ns() - before;
            if (leasehold_release(lock, LEASEHOLD_FOREVER, &error)) return 1;
        }
        qsort(took_ns, (size_t)count, sizeof *took_ns, ascending);
        if (leasehold_acquire(session, "speed", LEASEHOLD_FOREVER, NULL, &lock, &error)) return 1;
        int64_t before = now_ns(), looks = (int64_t)count * LOOKS_PER_ACQUIRE, sum = 0;
        for (int64_t n = 0; n < looks; n++) sum += leasehold_remaining_ns(lock) > 0;
        double look_ns = (double)(now_ns() - before) / (double)looks;
        if (sum != looks || leasehold_release(lock, LEASEHOLD_FOREVER, &error)) return 1;
        printf("%lld %.1f\n", (long long)took_ns[count / 2], look_ns);
        fflush(stdout);
    }
    free(took_ns);
    leasehold_close(client, 5000, NULL);
    return 0;
}
