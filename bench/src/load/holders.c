/* bench-holders TTL_MS: a crowd in C, which keeps five locks with a client for each. See
 * bench/workload/src/lib.rs. */
#include <leasehold.h>
#include <stdio.h>
#include <stdlib.h>

#define LOCKS 5

static leasehold_error error;

static void check(int code) {
    if (code == 0) return;
    fprintf(stderr, "%s\n", error.text);
    exit(1);
}

int main(int argc, char **argv) {
    leasehold_lock locks[LOCKS];
    int lost = 0;
    if (argc != 2) return 2;
    setvbuf(stdout, NULL, _IOLBF, 0);
    for (int index = 0; index < LOCKS; index++) {
        char key[] = {'c', (char)('0' + index), 0};
        leasehold_client client;
        leasehold_session session;
        check(leasehold_open(getenv("LEASEHOLD_ENDPOINTS"), 10000, &client, &error));
        check(leasehold_session_open(client, strtol(argv[1], NULL, 10), &session, &error));
        check(leasehold_acquire(session, key, LEASEHOLD_FOREVER, NULL, &locks[index], &error));
    }
    puts("");
    getchar();
    getchar();
    for (int index = 0; index < LOCKS; index++) lost += leasehold_remaining_ns(locks[index]) <= 0;
    printf("{\"lost\": %d}\n", lost);
}
