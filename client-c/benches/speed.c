/* Prints the median time of an acquire of a free key, and of leasehold_remaining_ns, in nanoseconds.
 *
 *     speed CLUSTER-ADDRESS ACQUIRES */
#include <leasehold.h>

#include <stdio.h>

#include "timing.h"

enum { LOOKS = 10000000 };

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
    for (int n = -count / 10; n < count; n++) { /* the first tenth warms up */
        int64_t before = now_ns();
        if (leasehold_acquire(session, "speed", LEASEHOLD_FOREVER, NULL, &lock, &error)) return 1;
        if (n >= 0) took_ns[n] = now_ns() - before;
        if (leasehold_release(lock, LEASEHOLD_FOREVER, &error)) return 1;
    }
    qsort(took_ns, (size_t)count, sizeof *took_ns, ascending);
    if (leasehold_acquire(session, "speed", LEASEHOLD_FOREVER, NULL, &lock, &error)) return 1;
    int64_t before = now_ns(), sum = 0;
    for (int n = 0; n < LOOKS; n++) sum += leasehold_remaining_ns(lock) > 0;
    double look_ns = (double)(now_ns() - before) / LOOKS;
    printf("%lld %.1f\n", (long long)took_ns[count / 2], look_ns);
    free(took_ns);
    leasehold_close(client, 5000, NULL);
    return sum == LOOKS ? 0 : 1;
}
