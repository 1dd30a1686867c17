/* TLS in a program that uses OpenSSL itself, and that forks while another thread shakes hands.
 * Every child must be able to connect, and to exit. */
#include "check.h"

#include <dlfcn.h>
#include <openssl/rand.h>
#include <openssl/ssl.h>
#include <pthread.h>
#include <semaphore.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { FORKS = 40, CONNECTS_EVERY = 10, HANG_S = 60, LINGER_US = 5000 };

static int stop;

/* Posted whenever a thread begins to linger with a lock. */
static sem_t lingers;

/* Replaces libc's function. AWS-LC holds such a lock while it draws random numbers, but so briefly
 * that a fork would hardly ever meet it. So every thread but the main one lingers here. */
int pthread_rwlock_rdlock(pthread_rwlock_t *lock) {
    int (*of_libc)(pthread_rwlock_t *);
    void *found = dlsym(RTLD_NEXT, "pthread_rwlock_rdlock");
    memcpy(&of_libc, &found, sizeof of_libc);
    int result = of_libc(lock);
    if (gettid() != getpid()) {
        sem_post(&lingers);
        usleep(LINGER_US);
    }
    return result;
}

static void wait_until_a_thread_lingers(void) {
    struct timespec deadline = {time(NULL) + HANG_S, 0};
    while (sem_trywait(&lingers) == 0) continue;
    CHECK(sem_timedwait(&lingers, &deadline) == 0);
}

static void use_openssl(void) {
    unsigned char bytes[32];
    SSL_CTX *context = SSL_CTX_new(TLS_client_method());
    CHECK(context != NULL && RAND_bytes(bytes, sizeof bytes) == 1);
    CHECK(strncmp(OpenSSL_version(OPENSSL_VERSION), "OpenSSL", 7) == 0);
    SSL_CTX_free(context);
}

static void lock_once(const char *address) {
    leasehold_client client = connect_to(address);
    OK(leasehold_release(lock_of(session_of(client, 10000), "encrypted"), LEASEHOLD_FOREVER, &error));
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));
}

static void *shake_hands(void *address) {
    while (!__atomic_load_n(&stop, __ATOMIC_RELAXED)) {
        leasehold_client client;
        CHECK(leasehold_open((const char *)address, 10000, &client, NULL) == 0);
        CHECK(leasehold_close(client, LEASEHOLD_FOREVER, NULL) == 0);
    }
    return NULL;
}

int main(int argc, char **argv) {
    pthread_t other;
    CHECK(argc == 2 && sem_init(&lingers, 0, 0) == 0);
    use_openssl();
    lock_once(argv[1]);
    CHECK(pthread_create(&other, NULL, shake_hands, argv[1]) == 0);
    for (int round = 0; round < FORKS; round++) {
        int status;
        wait_until_a_thread_lingers();
        pid_t child = fork();
        CHECK(child >= 0);
        if (child == 0) {
            alarm(HANG_S);
            if (round % CONNECTS_EVERY == 0) lock_once(argv[1]);
            exit(0);
        }
        CHECK(waitpid(child, &status, 0) == child && status == 0);
    }
    __atomic_store_n(&stop, 1, __ATOMIC_RELAXED);
    CHECK(pthread_join(other, NULL) == 0);
    use_openssl();
    return 0;
}
