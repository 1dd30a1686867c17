/* A grant says how it was acquired, and a client counts what it does. */
#include "check.h"

#define WAIT 60000

int main(int argc, char **argv) {
    CHECK(argc == 2);
    char address[512];
    CHECK(snprintf(address, sizeof address, "%s?poll=true", argv[1]) > 0);
    leasehold_client client = connect_to(address);
    leasehold_session session = session_of(client, WAIT);
    leasehold_lock first;
    leasehold_lock second;
    OK(leasehold_acquire(session, "metrics", WAIT, NULL, &first, &error));
    leasehold_acquisition how = leasehold_acquisition_of(first);
    CHECK(how.took_ns > 0 && how.queued_ns == 0 && how.sends >= 1 && how.node >= 1);

    OK(leasehold_begin(session, "metrics", WAIT, NULL, &second, &error));
    CHECK(leasehold_acquisition_of(second).took_ns == 0);
    OK(leasehold_renew(first, WAIT, &error));
    leasehold_metrics metrics;
    OK(leasehold_metrics_of(client, &metrics, &error));
    CHECK(metrics.grants == 1 && metrics.connects >= 1 && metrics.renewal_count >= 1);
    CHECK(metrics.renewal_last_ns > 0 && metrics.renewal_max_ns <= metrics.renewal_sum_ns);

    OK(leasehold_release(first, WAIT, &error));
    OK(leasehold_await(second, WAIT, &error));
    CHECK(leasehold_acquisition_of(second).queued_ns > 0);
    CHECK(leasehold_acquisition_of(first).took_ns == 0);
    CHECK(leasehold_metrics_of(client, NULL, NULL) != 0);
    return leasehold_close(client, WAIT, NULL);
}
