/* Where the library's threads run, if a pinned real-time thread opens the client. */
#include "check.h"

#include <dirent.h>
#include <sched.h>

/* Returns a thread of the library with these CPUs and this policy, which must exist. */
static pid_t check_threads(const cpu_set_t *expected, int expected_policy) {
    DIR *threads = opendir("/proc/self/task");
    int found = 0;
    for (struct dirent *entry; (entry = readdir(threads)) != NULL;) {
        char path[300], name[32] = "";
        cpu_set_t cpus;
        snprintf(path, sizeof path, "/proc/self/task/%s/comm", entry->d_name);
        FILE *file = fopen(path, "r");
        if (file == NULL) continue;
        bool is_ours = fgets(name, sizeof name, file) != NULL && strcmp(name, "leasehold\n") == 0;
        fclose(file);
        if (!is_ours) continue;
        int policy = sched_getscheduler(atoi(entry->d_name));
        /* The thread of a closed client may just be ending. */
        if (policy < 0 || sched_getaffinity(atoi(entry->d_name), sizeof cpus, &cpus) != 0) continue;
        if (policy == expected_policy && CPU_EQUAL(&cpus, expected)) found = atoi(entry->d_name);
    }
    closedir(threads);
    CHECK(found > 0);
    return found;
}

int main(int argc, char **argv) {
    const struct sched_param real_time = {10}, none = {0};
    cpu_set_t all, one;
    CHECK(argc == 2 && sched_getaffinity(0, sizeof all, &all) == 0);
    int cpu = sched_getcpu();
    CPU_ZERO(&one);
    CPU_SET(cpu, &one);
    CHECK(sched_setaffinity(0, sizeof one, &one) == 0);
    /* Without privileges, another policy shows the same. */
    bool is_real_time = sched_setscheduler(0, SCHED_FIFO, &real_time) == 0;
    CHECK(is_real_time || sched_setscheduler(0, SCHED_BATCH, &none) == 0);

    leasehold_client client = connect_to(argv[1]);
    CHECK(!leasehold_shares_cpu(client));
    /* With one CPU, the library's thread would get a higher priority instead. */
    if (CPU_COUNT(&all) == 1) return leasehold_close(client, LEASEHOLD_FOREVER, NULL);
    pid_t thread = check_threads(&all, SCHED_OTHER);

    /* The answer follows later changes, such as those of a control group. */
    CHECK(sched_setaffinity(thread, sizeof one, &one) == 0);
    CHECK(leasehold_shares_cpu(client) == is_real_time);
    CHECK(sched_setaffinity(thread, sizeof all, &all) == 0);

    char address[256], list[16];
    leasehold_client named;
    snprintf(address, sizeof address, "%s?scheduling=inherit", argv[1]);
    named = connect_to(address);
    check_threads(&one, is_real_time ? SCHED_FIFO : SCHED_BATCH);
    OK(leasehold_close(named, LEASEHOLD_FOREVER, &error));

    CHECK(setenv("LEASEHOLD_THREAD_PRIORITY", "20", 1) == 0);
    if (is_real_time) {
        struct sched_param raised;
        named = connect_to(argv[1]);
        CHECK(sched_getparam(check_threads(&all, SCHED_FIFO), &raised) == 0);
        CHECK(raised.sched_priority == 20);
        OK(leasehold_close(named, LEASEHOLD_FOREVER, &error));
    } else {
        FAILS(LEASEHOLD_BAD_ADDRESS, leasehold_open(argv[1], 10000, &named, &error));
        CHECK(strstr(error.text, "LEASEHOLD_THREAD_PRIORITY: priority 20 needs") != NULL);
    }
    CHECK(setenv("LEASEHOLD_THREAD_PRIORITY", "", 1) == 0);

    /* The option comes before the variable. */
    snprintf(list, sizeof list, "%d", cpu);
    snprintf(address, sizeof address, "%s?cpus=%s", argv[1], list);
    CHECK(setenv("LEASEHOLD_CPUS", "1023", 1) == 0);
    FAILS(LEASEHOLD_BAD_ADDRESS, leasehold_open(argv[1], 10000, &named, &error));
    CHECK(strstr(error.text, "LEASEHOLD_CPUS: this process may use none of the CPUs [1023]") != NULL);
    for (int is_by_variable = 0; is_by_variable < 2; is_by_variable++) {
        named = connect_to(is_by_variable ? argv[1] : address);
        check_threads(&one, SCHED_OTHER);
        CHECK(leasehold_shares_cpu(named) == is_real_time);
        OK(leasehold_close(named, LEASEHOLD_FOREVER, &error));
        CHECK(setenv("LEASEHOLD_CPUS", list, 1) == 0);
    }

    leasehold_place_thread(client);
    CHECK(sched_getaffinity(0, sizeof one, &one) == 0 && CPU_EQUAL(&one, &all));
    CHECK(sched_getscheduler(0) == SCHED_OTHER);
    OK(leasehold_close(client, LEASEHOLD_FOREVER, &error));
    return 0;
}
