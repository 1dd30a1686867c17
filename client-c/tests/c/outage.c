/* What a program sees when the quorum is lost. The test kills the nodes, and says so on standard input. */
#include "check.h"

int main(int argc, char **argv) {
    heard all;
    char line[8];
    CHECK(argc == 2);
    memset(&all, 0, sizeof all);
    leasehold_client client = connect_to(argv[1]);
    leasehold_session session = session_of(client, 3000);
    leasehold_lock lock = lock_of(session, "outage");
    puts("held");
    fflush(stdout);
    /* Listens during the kills: a risk is no longer reported once the lock is lost. */
    hear_until(client, &all, LEASEHOLD_EVENT_AT_RISK, 1);
    CHECK(all.code == LEASEHOLD_NO_QUORUM || all.code == LEASEHOLD_RENEWAL_LATE ||
          all.code == LEASEHOLD_UNREACHABLE);
    hear_until(client, &all, LEASEHOLD_EVENT_LOST, 1);
    CHECK(all.code == LEASEHOLD_EXPIRED && leasehold_remaining_ns(lock) == 0);
    CHECK(fgets(line, sizeof line, stdin) != NULL);
    /* Two of three nodes are dead now. */
    FAILS(LEASEHOLD_EXPIRED, leasehold_await(lock, 0, &error));
    CHECK(leasehold_release(lock, 0, NULL) == 0);
    /* The end is not confirmed, and the call does not take longer than it may. */
    FAILS(LEASEHOLD_DEADLINE, leasehold_close(client, 100, &error));
    CHECK(error.applied == -1);
    puts("lost");
    return 0;
}
