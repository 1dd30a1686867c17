/* A getaddrinfo for LD_PRELOAD that asks no name server: see names.rs. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

typedef int resolver(const char *, const char *, const struct addrinfo *, struct addrinfo **);

static int open_file(const char *name, const char *ending, int flags) {
    char path[1024];
    snprintf(path, sizeof path, "%s/%s.%s", getenv("TEST_NAMES_DIR"), name, ending);
    return open(path, flags | O_CLOEXEC, 0600);
}

static void read_answer(const char *name, char *answer, size_t size) {
    int fd = open_file(name, "answer", O_RDONLY);
    ssize_t len = fd < 0 ? 0 : read(fd, answer, size - 1);
    if (fd >= 0) close(fd);
    answer[len < 0 ? 0 : len] = 0;
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **result) {
    resolver *real = (resolver *)dlsym(RTLD_NEXT, "getaddrinfo");
    struct addrinfo numeric = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM};
    (void)hints;
    if (real(name, service, &numeric, result) == 0) return 0;

    char answer[1024], *rest;
    read_answer(name, answer, sizeof answer);
    int log = open_file(name, "askers", O_WRONLY | O_CREAT | O_APPEND);
    dprintf(log, "%d\n", getpid());
    close(log);
    while (strcmp(answer, "hang") == 0) {
        usleep(20000);
        read_answer(name, answer, sizeof answer);
    }
    if (answer[0] == 0) return EAI_NONAME;

    usleep(1000 * atoi(strtok_r(answer, " ", &rest)));
    struct addrinfo **last = result;
    for (char *ip; (ip = strtok_r(NULL, " ", &rest)) != NULL; last = &(*last)->ai_next) {
        if (real(ip, service, &numeric, last) != 0) abort();
    }
    return last == result ? EAI_AGAIN : 0;
}
