/* Asks for one lock through the C library: see tests/library/waiting/waiter.rs. */
#include "../c/check.h"

int main(int argc, char **argv) {
    char line[8];
    leasehold_lock lock;
    CHECK(argc == 5);
    leasehold_session session = session_of(connect_to(argv[1]), 3000);
    leasehold_options options = leasehold_default_options();
    options.patient = strcmp(argv[4], "1") == 0;
    puts("ready");
    fflush(stdout);
    CHECK(fgets(line, sizeof line, stdin) != NULL);
    switch (leasehold_acquire(session, argv[2], atoll(argv[3]), &options, &lock, &error)) {
    case 0: puts("granted"); break;
    case LEASEHOLD_HELD: case LEASEHOLD_TIMED_OUT: puts("taken"); break;
    case LEASEHOLD_NO_QUORUM: case LEASEHOLD_UNREACHABLE: case LEASEHOLD_DEADLINE: puts("away"); break;
    case LEASEHOLD_LEASE_LOST: puts("expired"); break;
    default: puts(error.text);
    }
    return 0;
}
