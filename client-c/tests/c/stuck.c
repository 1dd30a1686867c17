/* leasehold_keep_alive, and the range and the message of progress timeouts. */
#include "check.h"

#include <string.h>
#include <time.h>

static void pause_ms(long ms) {
    const struct timespec pause = {ms / 1000, ms % 1000 * 1000000};
    nanosleep(&pause, NULL);
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    leasehold_client client = connect_to(argv[1]), other = connect_to(argv[1]);
    leasehold_session session = session_of(client, 3000), rival = session_of(other, 60000);
    leasehold_options options = leasehold_default_options();
    leasehold_lock lock, taken;

    options.progress_timeout_ms = 99;
    FAILS(LEASEHOLD_DELAY_OUT_OF_RANGE, leasehold_begin(session, "stuck", 0, &options, &lock, &error));
    FAILS(LEASEHOLD_BAD_ARGUMENT, leasehold_keep_alive(client, 99, &error));

    leasehold_lock idle;
    options.progress_timeout_ms = 100;
    OK(leasehold_acquire(session_of(other, 3000), "stuck/idle", 0, &options, &idle, &error));

    OK(leasehold_acquire(session, "stuck", 0, NULL, &lock, &error));
    for (int turn = 0; turn < 80; turn++) {
        OK(leasehold_keep_alive(client, 100, &error));
        pause_ms(50);
    }
    CHECK(leasehold_remaining_ns(lock) > 0);
    FAILS(LEASEHOLD_EXPIRED, leasehold_await(idle, 0, &error));
    CHECK(strstr(error.text, "no progress") != NULL);
    OK(leasehold_acquire(rival, "stuck", 30000, NULL, &taken, &error));
    CHECK(leasehold_remaining_ns(lock) == 0);

    OK(leasehold_keep_alive(client, 30000, &error));
    OK(leasehold_acquire(session, "stuck/again", 30000, NULL, &lock, &error));
    OK(leasehold_keep_alive(client, 100, &error));
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));
    OK(leasehold_acquire(rival, "stuck/again", 0, NULL, &taken, &error));
    leasehold_progress(lock);
    return leasehold_close(other, LEASEHOLD_FOREVER, NULL);
}
