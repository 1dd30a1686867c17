/* The library's place in a process: its thread, and forks. After a fork the child is told, the
 * parent keeps its lock, and the child may begin anew. */
#include "check.h"

#include <dirent.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

static void in_child(const char *address, leasehold_client client, leasehold_session session,
                     leasehold_lock lock) {
    leasehold_session made;
    leasehold_lock got;
    heard all;
    CHECK(leasehold_remaining_ns(lock) == 0 && leasehold_token(lock) == 0);
    FAILS(LEASEHOLD_FORKED, leasehold_release(lock, LEASEHOLD_FOREVER, &error));
    FAILS(LEASEHOLD_FORKED, leasehold_await(lock, LEASEHOLD_FOREVER, &error));
    FAILS(LEASEHOLD_FORKED, leasehold_acquire(session, "fork", 0, NULL, &got, &error));
    FAILS(LEASEHOLD_FORKED, leasehold_session_open(client, 10000, &made, &error));
    FAILS(LEASEHOLD_FORKED, leasehold_dispatch(client, LEASEHOLD_FOREVER, hear, &all, &error));
    FAILS(LEASEHOLD_FORKED, leasehold_close(client, LEASEHOLD_FOREVER, &error));
    CHECK(leasehold_fd(client) == -1);

    client = connect_to(address);
    session = session_of(client, 10000);
    FAILS(LEASEHOLD_HELD, leasehold_acquire(session, "fork", 0, NULL, &got, &error));
    got = lock_of(session, "fork/child");
    OK(leasehold_release(got, LEASEHOLD_FOREVER, &error));
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));
}

/* The library's threads are named, and block all signals: they are the program's. */
static void find_threads(int expected) {
    DIR *threads = opendir("/proc/self/task");
    int found = 0;
    CHECK(threads != NULL);
    for (struct dirent *entry = readdir(threads); entry != NULL; entry = readdir(threads)) {
        char path[300], line[200], name[32] = "";
        unsigned long long blocked = 0;
        snprintf(path, sizeof path, "/proc/self/task/%s/status", entry->d_name);
        FILE *status = fopen(path, "r");
        if (status == NULL) continue;
        while (fgets(line, sizeof line, status) != NULL) {
            sscanf(line, "Name: %31s", name);
            sscanf(line, "SigBlk: %llx", &blocked);
        }
        fclose(status);
        /* All but SIGKILL, SIGSTOP, and two that the C library keeps for itself. */
        if (strncmp(name, "leasehold", 9) == 0) found += blocked == 0xfffffffe7ffbfeffull;
        else CHECK(blocked == 0);
    }
    closedir(threads);
    CHECK(found == expected);
}

/* A client with a credential file brings a further thread. */
static void find_threads_of_a_client_with_a_file(const char *endpoints) {
    static const char token[] = "a-token-that-this-cluster-does-not-ask-for";
    char path[] = "/tmp/leasehold-token-XXXXXX", address[400];
    int file = mkstemp(path);
    CHECK(file >= 0 && write(file, token, strlen(token)) > 0 && close(file) == 0);
    snprintf(address, sizeof address, "%s?access-token-file=%s", endpoints, path);
    leasehold_client client = connect_to(address);
    find_threads(3);
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));
    CHECK(unlink(path) == 0);
}

static int asked;

/* From the second question on, any system call but its exit would kill this thread. */
static void *ask(void *lock) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_exit, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL_THREAD),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    CHECK(leasehold_remaining_ns(*(leasehold_lock *)lock) > 0);
    CHECK(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0);
    CHECK(prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter) == 0);
    for (int n = 0; n < 1000; n++) asked += leasehold_remaining_ns(*(leasehold_lock *)lock) > 0;
    syscall(SYS_exit, 0);
    return NULL;
}

static int stop;

/* Keeps the library in the middle of something whenever the process forks. */
static void *be_busy(void *session) {
    leasehold_error mine;
    leasehold_lock lock;
    while (!__atomic_load_n(&stop, __ATOMIC_SEQ_CST)) {
        CHECK(leasehold_acquire(*(leasehold_session *)session, "fork/busy", LEASEHOLD_FOREVER, NULL,
                                &lock, &mine) == 0);
        CHECK(leasehold_release(lock, 0, &mine) == 0);
    }
    return NULL;
}

int main(int argc, char **argv) {
    pthread_t asking, busy;
    CHECK(argc == 2);
    leasehold_client client = connect_to(argv[1]);
    leasehold_session session = session_of(client, 10000);
    leasehold_lock lock = lock_of(session, "fork");
    find_threads(1);
    find_threads_of_a_client_with_a_file(argv[1]);
    CHECK(pthread_create(&asking, NULL, ask, &lock) == 0 && pthread_join(asking, NULL) == 0);
    CHECK(asked == 1000);
    CHECK(pthread_create(&busy, NULL, be_busy, &session) == 0);
    for (int n = 0; n < 20; n++) {
        int status;
        pid_t child = fork();
        CHECK(child >= 0);
        if (child == 0) {
            in_child(argv[1], client, session, lock);
            exit(0); /* not _exit: what runs at the exit of a child must do no harm either */
        }
        CHECK(waitpid(child, &status, 0) == child && WIFEXITED(status) && WEXITSTATUS(status) == 0);
        CHECK(leasehold_remaining_ns(lock) > 0);
    }
    __atomic_store_n(&stop, 1, __ATOMIC_SEQ_CST);
    CHECK(pthread_join(busy, NULL) == 0);
    OK(leasehold_release(lock, LEASEHOLD_FOREVER, &error));
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));
    return 0;
}
