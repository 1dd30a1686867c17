/* bench-holders ENDPOINTS TTL_MS: holds five locks, each with a client of its own. Prints a line
 * when it has them all, and one for each loss. */
#include <leasehold.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define LOCKS 5

static leasehold_error error;

static void check(int code) {
    if (code == 0) return;
    fprintf(stderr, "%s\n", error.text);
    exit(1);
}

static leasehold_lock take(leasehold_session session, int index) {
    char key[] = {'c', (char)('0' + index), 0};
    leasehold_options options = leasehold_default_options();
    leasehold_lock lock;
    options.patient = 1;
    check(leasehold_acquire(session, key, LEASEHOLD_FOREVER, &options, &lock, &error));
    return lock;
}

int main(int argc, char **argv) {
    leasehold_session sessions[LOCKS];
    leasehold_lock locks[LOCKS];
    if (argc != 3) return 2;
    setvbuf(stdout, NULL, _IOLBF, 0);
    for (int index = 0; index < LOCKS; index++) {
        leasehold_client client;
        check(leasehold_open(argv[1], 10000, &client, &error));
        check(leasehold_session_open(client, strtol(argv[2], NULL, 10), &sessions[index], &error));
        locks[index] = take(sessions[index], index);
    }
    puts("held");
    for (int index = 0;; index = (index + 1) % LOCKS) {
        usleep(5000);
        if (leasehold_remaining_ns(locks[index]) > 0) continue;
        puts("lost");
        leasehold_release(locks[index], 0, NULL);
        locks[index] = take(sessions[index], index);
    }
}
