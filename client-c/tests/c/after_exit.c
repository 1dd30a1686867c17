/* Uses a new client when the destructors of all libraries have run: while `exit` flushes the streams. */
#include "check.h"

#include <unistd.h>

static ssize_t flush(void *address, const char *bytes, size_t len) {
    leasehold_client client = connect_to((const char *)address);
    lock_of(session_of(client, 600000), "flush");
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));
    return write(STDOUT_FILENO, bytes, len);
}

int main(int argc, char **argv) {
    cookie_io_functions_t functions = {NULL, flush, NULL, NULL};
    CHECK(argc == 2);
    OK(leasehold_close(connect_to(argv[1]), LEASEHOLD_FOREVER, &error));
    return fputs("ended\n", fopencookie(argv[1], "w", functions)) == EOF;
}
