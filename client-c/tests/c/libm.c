/* Linking the library leaves the program's own libm in place, which reports errors in errno. */
#include "check.h"

#include <errno.h>
#include <math.h>

int main(void) {
    volatile double negative = -1, zero = 0;
    CHECK(leasehold_version() != NULL && error.code == 0);
    errno = 0;
    CHECK(isnan(sqrt(negative)) && errno == EDOM);
    errno = 0;
    CHECK(isnan(fmod(negative, zero)) && errno == EDOM);
    return 0;
}
