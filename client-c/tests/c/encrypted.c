/* TLS in a program that uses OpenSSL itself, and that forks while another thread shakes hands.
 * Every child must be able to connect, and to exit. */
#include "check.h"

#include <openssl/rand.h>
#include <openssl/ssl.h>
#include <pthread.h>
#include <sys/wait.h>
#include <unistd.h>

enum { FORKS = 100, CONNECTS_EVERY = 25, HANG_S = 60 };

static int stop;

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
    CHECK(argc == 2);
    use_openssl();
    lock_once(argv[1]);
    CHECK(pthread_create(&other, NULL, shake_hands, argv[1]) == 0);
    for (int round = 0; round < FORKS; round++) {
        int status;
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
