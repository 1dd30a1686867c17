/* Uses the library while a thread and the process end, when their thread-locals are gone. */
#include "check.h"

#include <pthread.h>
#include <unistd.h>

static const char *address;
static leasehold_client client;
static leasehold_session session;
static leasehold_lock for_thread, for_handler, for_destructor;

/* Releases a lock, and then uses a new client from its start to its end. */
static void end(leasehold_lock lock, const char *key) {
    static heard all;
    leasehold_watch watch;
    CHECK(!leasehold_wanted(lock) && leasehold_remaining_ns(lock) > 0);
    FAILS(LEASEHOLD_PENDING, leasehold_await_wanted(lock, 1, &error));
    OK(leasehold_release(lock, LEASEHOLD_FOREVER, &error));

    leasehold_client late = connect_to(address);
    CHECK(!leasehold_shares_cpu(late) && leasehold_fd(late) >= 0);
    OK(leasehold_observe(late, key, NULL, &watch, &error));
    OK(leasehold_acquire(session_of(late, 600000), key, 0, NULL, &lock, &error));
    OK(leasehold_dispatch(late, 10, hear, &all, &error));
    OK(leasehold_release(lock, 0, &error));
    OK(leasehold_close(late, LEASEHOLD_FOREVER, &error));
}

static void at_thread_end(void *unused) {
    (void)unused;
    end(for_thread, "thread");
}

static void *work(void *unused) {
    pthread_key_t key;
    /* The library's thread-locals are made first, and so destroyed before this key's value. */
    OK(leasehold_close(connect_to(address), LEASEHOLD_FOREVER, &error));
    for_thread = lock_of(session, "thread");
    CHECK(pthread_key_create(&key, at_thread_end) == 0 && pthread_setspecific(key, &session) == 0);
    return unused;
}

static void at_exit(void) { end(for_handler, "handler"); }

__attribute__((destructor)) static void at_unload(void) {
    end(for_destructor, "destructor");
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));
    puts("ended");
}

int main(int argc, char **argv) {
    pthread_t thread;
    pthread_key_t first;
    /* Rust never uses key 0. If that stayed free, the thread's key would get it, and end first. */
    CHECK(pthread_key_create(&first, NULL) == 0);
    CHECK(argc == 2);
    client = connect_to(address = argv[1]);
    session = session_of(client, 600000);
    for_handler = lock_of(session, "handler");
    for_destructor = lock_of(session, "destructor");
    CHECK(pthread_create(&thread, NULL, work, NULL) == 0 && pthread_join(thread, NULL) == 0);
    return atexit(at_exit);
}
