/* Every name that the header has gained since 22606210, with its type. Compiling checks the header,
 * and linking checks the library. */
#include "../22606210/api.c"

_Static_assert(LEASEHOLD_EVENT_STANDBY_READY == 13, "changed");
_Static_assert(LEASEHOLD_EVENT_STANDBY_AT_RISK == 14, "changed");
_Static_assert(LEASEHOLD_EVENT_STANDBY_LOST == 15, "changed");
_Static_assert(LEASEHOLD_SUCCESSOR_SILENT == 328, "changed");

_Static_assert(sizeof(leasehold_acquisition) == 64, "changed");
_Static_assert(offsetof(leasehold_acquisition, took_ns) == 0 && sizeof(((leasehold_acquisition *)0)->took_ns) == 8, "changed");
_Static_assert(offsetof(leasehold_acquisition, queued_ns) == 8 && sizeof(((leasehold_acquisition *)0)->queued_ns) == 8, "changed");
_Static_assert(offsetof(leasehold_acquisition, sends) == 16 && sizeof(((leasehold_acquisition *)0)->sends) == 8, "changed");
_Static_assert(offsetof(leasehold_acquisition, node) == 24 && sizeof(((leasehold_acquisition *)0)->node) == 8, "changed");

_Static_assert(sizeof(leasehold_metrics) == 192, "changed");
_Static_assert(offsetof(leasehold_metrics, waiting) == 0 && sizeof(((leasehold_metrics *)0)->waiting) == 8, "changed");
_Static_assert(offsetof(leasehold_metrics, grants) == 8 && sizeof(((leasehold_metrics *)0)->grants) == 8, "changed");
_Static_assert(offsetof(leasehold_metrics, renewals) == 16 && sizeof(((leasehold_metrics *)0)->renewals) == 8, "changed");
_Static_assert(offsetof(leasehold_metrics, at_risk) == 24 && sizeof(((leasehold_metrics *)0)->at_risk) == 8, "changed");
_Static_assert(offsetof(leasehold_metrics, lost) == 32 && sizeof(((leasehold_metrics *)0)->lost) == 8, "changed");
_Static_assert(offsetof(leasehold_metrics, connects) == 40 && sizeof(((leasehold_metrics *)0)->connects) == 8, "changed");
_Static_assert(offsetof(leasehold_metrics, disconnects) == 48 && sizeof(((leasehold_metrics *)0)->disconnects) == 8, "changed");
_Static_assert(offsetof(leasehold_metrics, renewal_count) == 56 && sizeof(((leasehold_metrics *)0)->renewal_count) == 8, "changed");
_Static_assert(offsetof(leasehold_metrics, renewal_sum_ns) == 64 && sizeof(((leasehold_metrics *)0)->renewal_sum_ns) == 8, "changed");
_Static_assert(offsetof(leasehold_metrics, renewal_last_ns) == 72 && sizeof(((leasehold_metrics *)0)->renewal_last_ns) == 8, "changed");
_Static_assert(offsetof(leasehold_metrics, renewal_max_ns) == 80 && sizeof(((leasehold_metrics *)0)->renewal_max_ns) == 8, "changed");

int (*use_follow_standby)(leasehold_lock, leasehold_error *) = leasehold_follow_standby;
int (*use_metrics_of)(leasehold_client, leasehold_metrics *, leasehold_error *) = leasehold_metrics_of;
int (*use_request_release_to)(leasehold_client, const char *, uint64_t, const char *, const char *, int64_t, int64_t, leasehold_error *) = leasehold_request_release_to;
int (*use_request_takeover)(leasehold_lock, const char *, int64_t, int64_t, leasehold_error *) = leasehold_request_takeover;
leasehold_acquisition (*use_acquisition_of)(leasehold_lock) = leasehold_acquisition_of;
