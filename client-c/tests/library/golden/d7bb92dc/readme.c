#include <leasehold.h>
#include <stdio.h>

int main(void) {
    leasehold_client client;
    leasehold_session session;
    leasehold_lock lock;
    leasehold_error error;
    leasehold_options options = leasehold_default_options();
    options.patient = 1;  /* keeps waiting through outages and pauses */
    if (leasehold_open("127.0.0.1:7400", 5000, &client, &error) ||
        leasehold_session_open(client, 15000, &session, &error) ||
        leasehold_acquire(session, "jobs/nightly", LEASEHOLD_FOREVER, &options, &lock, &error)) {
        fprintf(stderr, "%s\n", error.text);
        return 1;
    }
    printf("locked with fencing token %llu\n", (unsigned long long)leasehold_token(lock));
    return leasehold_close(client, 5000, NULL);  /* releases the lock */
}
