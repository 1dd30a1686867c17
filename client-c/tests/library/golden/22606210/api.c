/* Every name that the header has gained since 40add644, with its type. Compiling checks the header,
 * and linking checks the library. */
#include "../40add644/api.c"

void (*use_place_thread)(leasehold_client) = leasehold_place_thread;
bool (*use_shares_cpu)(leasehold_client) = leasehold_shares_cpu;
