/* See tests/library/languages/handovers.rs. */
#include "../c/check.h"

#include <pthread.h>
#include <semaphore.h>
#include <signal.h>

static char **arguments;
static leasehold_session session;
static sem_t begun;

static void *work(void *unused) {
    leasehold_options options = leasehold_default_options();
    leasehold_lock lock;
    options.lock_delay_ms = atoi(arguments[4]);
    CHECK(leasehold_acquire(session, arguments[2], LEASEHOLD_FOREVER, &options, &lock, NULL) == 0);
    CHECK(leasehold_remaining_ns(lock) > 0);
    sem_post(&begun);
    puts("working");
    fflush(stdout);
    getchar();
    if (strcmp(arguments[5], "Cancellation") == 0) leasehold_abandon(lock, NULL);
    else leasehold_release(lock, LEASEHOLD_FOREVER, NULL);
    return unused;
}

int main(int argc, char **argv) {
    sigset_t signals;
    pthread_t worker;
    int caught;
    CHECK(argc == 6);
    arguments = argv;
    sigemptyset(&signals);
    sigaddset(&signals, SIGINT);
    pthread_sigmask(SIG_BLOCK, &signals, NULL);
    sem_init(&begun, 0, 0);
    leasehold_client client = connect_to(argv[1]);
    session = session_of(client, atoi(argv[3]));
    CHECK(pthread_create(&worker, NULL, work, NULL) == 0);
    sem_wait(&begun);
    int is_signalled = strncmp(argv[5], "Signal", 6) == 0;
    if (is_signalled) sigwait(&signals, &caught);
    if (is_signalled || strcmp(argv[5], "Close") == 0) leasehold_close(client, 5000, NULL);
    pthread_join(worker, NULL);
    leasehold_close(client, 5000, NULL);
    return 0;
}
