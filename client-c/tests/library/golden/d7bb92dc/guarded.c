/* Takes a lock with the longest TTL, and crashes. Run it under `leasehold guard`. */
#include <leasehold.h>
#include <signal.h>

int main(void) {
    leasehold_client client;
    leasehold_session session;
    leasehold_lock lock;
    if (leasehold_open("127.0.0.1:7400", 60000, &client, NULL) ||
        leasehold_session_open(client, 600000, &session, NULL) ||
        leasehold_acquire(session, "guarded", 60000, NULL, &lock, NULL))
        return 1;
    return raise(SIGKILL);
}
