/* Processes that are hard to supervise. Each argument names a kind; see `start`.
 *
 * The program starts one descendant of each kind, prints "ready" when all are in place, and exits
 * when it reads a line. The descendants ignore TERM and keep standard output open, so its end shows
 * that all of them have ended. After a minute they end by themselves.
 *
 * With the argument "count" it prints the number of each signal that it gets, until USR1. */
#define _GNU_SOURCE
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { LIFE_S = 60, STORM_MAX = 200 };

static int ready[2];

static void linger(void) {
    close(ready[1]);
    alarm(LIFE_S);
    for (;;) pause();
}

static void *fork_and_linger(void *unused) {
    if (fork() == 0) setpgid(0, 0);
    linger();
    return unused;
}

static void start(const char *kind) {
    pthread_t thread;
    pid_t child = fork();
    if (child != 0) {
        /* These fork twice, and are in place once they are adopted. */
        if (!strcmp(kind, "daemon") || !strcmp(kind, "orphan")) waitpid(child, NULL, 0);
        return;
    }
    signal(SIGTERM, SIG_IGN);
    if (!strcmp(kind, "group")) {
        setpgid(0, 0);
    } else if (!strcmp(kind, "daemon")) {
        setsid();
        if (fork() != 0) _exit(0);
    } else if (!strcmp(kind, "orphan")) {
        setpgid(0, 0);
        if (fork() != 0) _exit(0);
    } else if (!strcmp(kind, "stopped")) {
        setpgid(0, 0);
        signal(SIGHUP, SIG_IGN);
        close(ready[1]);
        raise(SIGSTOP);
    } else if (!strcmp(kind, "thread")) {
        /* The child belongs to a second thread, and the first thread has ended. */
        pthread_create(&thread, NULL, fork_and_linger, NULL);
        pthread_exit(NULL);
    } else if (!strcmp(kind, "hidden")) {
        /* `hidepid` hides these even from their own user. The name misleads parsers. */
        prctl(PR_SET_NAME, ") Z 1 \xff\n(");
        prctl(PR_SET_DUMPABLE, 0);
        fork();
        setpgid(0, 0);
    } else if (!strcmp(kind, "storm")) {
        close(ready[1]);
        for (int count = 0; count < STORM_MAX && fork() != 0; count++) usleep(10000);
        setpgid(0, 0);
    } else if (!strcmp(kind, "hopper")) {
        /* Keeps changing its process id. */
        close(ready[1]);
        for (time_t end = time(NULL) + LIFE_S; time(NULL) < end; usleep(20000))
            if (fork() > 0) _exit(0);
        _exit(0);
    } else {
        abort();
    }
    linger();
}

static int count(void) {
    const int names[] = {SIGHUP, SIGINT, SIGQUIT, SIGUSR1, SIGTERM};
    const struct timespec at_once = {0, 0};
    sigset_t set;
    int got;
    sigemptyset(&set);
    for (size_t index = 0; index < sizeof names / sizeof *names; index++)
        sigaddset(&set, names[index]);
    sigprocmask(SIG_BLOCK, &set, NULL);
    alarm(LIFE_S);
    printf("ready %d\n", getpid());
    while (sigwait(&set, &got) == 0 && got != SIGUSR1) printf("got %d\n", got);
    while ((got = sigtimedwait(&set, NULL, &at_once)) > 0) printf("got %d\n", got);
    puts("done");
    return 0;
}

int main(int argc, char **argv) {
    char byte;
    setvbuf(stdout, NULL, _IOLBF, 0);
    if (argc > 1 && !strcmp(argv[1], "count")) return count();
    if (pipe(ready) != 0) return 1;
    for (int index = 1; index < argc; index++) start(argv[index]);
    close(ready[1]);
    if (read(ready[0], &byte, 1) != 0) return 1;
    puts("ready");
    return read(STDIN_FILENO, &byte, 1) != 1;
}
