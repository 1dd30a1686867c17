/* A failed connect names its cause, and a look-up that never ends disturbs neither a child of fork
 * nor the end of the program. argv[1] is an endpoint whose look-ups hang; the child finds its
 * address among the answers in the directory argv[2]. */
#include "check.h"

#include <sys/wait.h>
#include <unistd.h>

static void fails_with(const char *address, const char *cause) {
    leasehold_client client;
    /* On a busy machine a short limit may pass before the cause is known. */
    for (int64_t limit_ms = 200; strstr(error.text, cause) == NULL; limit_ms *= 2) {
        CHECK(limit_ms < 20000);
        FAILS(LEASEHOLD_UNREACHABLE, leasehold_open(address, limit_ms, &client, &error));
    }
}

int main(int argc, char **argv) {
    CHECK(argc == 3);
    fails_with("127.0.0.1:1", "127.0.0.1:1: Connection refused");
    fails_with("unknown.test:1", "unknown.test:1: the name cannot be resolved");
    fails_with(argv[1], "the name is not resolved yet");

    pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) {
        CHECK(setenv("TEST_NAMES_DIR", argv[2], 1) == 0);
        OK(leasehold_close(connect_to(argv[1]), 10000, &error));
        return 0;
    }
    int status;
    CHECK(waitpid(child, &status, 0) == child && status == 0);
    return 0;
}
