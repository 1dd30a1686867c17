/* Every name that the header has gained since 647c72dd, with its value or type. Compiling checks
 * the header, and linking checks the library. */
#include "../647c72dd/api.c"

_Static_assert(LEASEHOLD_NO_PROGRESS == 614, "changed");
_Static_assert(offsetof(leasehold_options, progress_timeout_ms) == 80 && sizeof(((leasehold_options *)0)->progress_timeout_ms) == 8, "changed");

int (*use_begin_join)(leasehold_client, const char *, uint32_t, int64_t, int64_t, const leasehold_options *, leasehold_group *, leasehold_error *) = leasehold_begin_join;
int (*use_keep_alive)(leasehold_client, int64_t, leasehold_error *) = leasehold_keep_alive;
int (*use_open_env)(const char *, const char *const *, size_t, int64_t, leasehold_client *, leasehold_error *) = leasehold_open_env;
void (*use_progress)(leasehold_lock) = leasehold_progress;
