/* Every name that the header has gained since 80800250, with its value or type. Compiling checks
 * the header, and linking checks the library. */
#include "../80800250/api.c"

_Static_assert(LEASEHOLD_EVENT_WANTED == 9, "changed");

int (*use_abandon)(leasehold_lock, leasehold_error *) = leasehold_abandon;
int (*use_await_wanted)(leasehold_lock, int64_t, leasehold_error *) = leasehold_await_wanted;
int (*use_pool_open)(leasehold_client, int64_t, leasehold_session *, leasehold_error *) = leasehold_pool_open;
int (*use_restart)(leasehold_lock, leasehold_error *) = leasehold_restart;
bool (*use_wanted)(leasehold_lock) = leasehold_wanted;
