/* The calls of a hot loop allocate nothing and make no system call. */
#include "check.h"

#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static _Thread_local volatile sig_atomic_t allocations, system_calls;

/* These replace the allocator's functions for the library too. */
void *__libc_malloc(size_t size);
void *__libc_calloc(size_t count, size_t size);
void *__libc_realloc(void *memory, size_t size);

void *malloc(size_t size) {
    allocations++;
    return __libc_malloc(size);
}

void *calloc(size_t count, size_t size) {
    allocations++;
    return __libc_calloc(count, size);
}

void *realloc(void *memory, size_t size) {
    allocations++;
    return __libc_realloc(memory, size);
}

static void count_system_call(int signal) {
    (void)signal;
    system_calls++;
}

#define ALLOW(name) \
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_##name, 0, 1), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)

/* From now on this thread's system calls are counted instead of executed. Whether reading the clock
 * is one depends on the machine's clock source. */
static void trap_system_calls(void) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        ALLOW(clock_gettime), ALLOW(rt_sigreturn), ALLOW(exit_group),
        /* A failed check writes to the standard error. */
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, STDERR_FILENO, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
    };
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};
    CHECK(signal(SIGSYS, count_system_call) != SIG_ERR && prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0);
    CHECK(prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter) == 0);
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    leasehold_client client = connect_to(argv[1]);
    leasehold_options options = leasehold_default_options();
    leasehold_lock lock;
    heard all = {0};
    options.progress_timeout_ms = 60000;
    OK(leasehold_acquire(session_of(client, 600000), "hot", 0, &options, &lock, &error));
    CHECK(!leasehold_wanted(lock) && leasehold_fd(client) >= 0 && allocations > 0);

    trap_system_calls();
    allocations = 0;
    for (int turn = 0; turn < 100000; turn++) {
        CHECK(leasehold_remaining_ns(lock) > 0 && leasehold_token(lock) > 0);
        leasehold_progress(lock);
        CHECK(!leasehold_wanted(lock));
        OK(leasehold_dispatch(client, 0, hear, &all, &error));
    }
    CHECK(allocations == 0);
    CHECK(system_calls == 0);
    syscall(SYS_getppid, 0);
    CHECK(system_calls == 1);
    _exit(0);
}
