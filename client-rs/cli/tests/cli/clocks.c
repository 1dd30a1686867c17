/* Simulates a time service for the processes that load this library with LD_PRELOAD. The machine's
 * clocks stay as they are.
 *
 * A correction makes CLOCK_MONOTONIC and all timers depart from CLOCK_MONOTONIC_RAW. Here the raw
 * clock departs from them, which looks the same from inside. The file that SIMULATED_CLOCK names
 * has two bytes: the raw clock's rate in percent, and the minutes that it has gained besides.
 *
 * The programs do not ask the C library for the time, but look up the kernel's function in the vDSO.
 * So they are given a copy of the vDSO's tables, in which that function is ours. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <link.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static const volatile unsigned char *setting;
static char *copy;

static int simulated(clockid_t id, struct timespec *time) {
    if (clock_gettime(id, time)) abort();
    if (id != CLOCK_MONOTONIC_RAW) return 0;
    int64_t ns = (time->tv_sec * 1000000000LL + time->tv_nsec) / 100 * setting[0];
    time->tv_sec = ns / 1000000000 + 60 * setting[1];
    time->tv_nsec = ns % 1000000000;
    return 0;
}

unsigned long getauxval(unsigned long type) {
    if (type == AT_SYSINFO_EHDR && copy) return (uintptr_t)copy;
    unsigned long (*real)(unsigned long) = dlsym(RTLD_NEXT, "getauxval");
    return real(type);
}

__attribute__((constructor)) static void start(void) {
    int file = open(getenv("SIMULATED_CLOCK"), O_RDONLY);
    setting = mmap(NULL, 2, PROT_READ, MAP_SHARED, file, 0);
    const ElfW(Ehdr) *vdso = (void *)getauxval(AT_SYSINFO_EHDR);
    if (setting == MAP_FAILED || close(file) || !vdso) abort();

    /* Below the libraries: a symbol's offset must not be negative. */
    size_t size = vdso->e_shoff + vdso->e_shnum * sizeof(ElfW(Shdr));
    void *low = mmap((void *)0x10000000, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (low == MAP_FAILED) abort();
    copy = memcpy(low, vdso, size);
    ElfW(Phdr) *segments = (void *)(copy + vdso->e_phoff);
    for (int n = 0; n < vdso->e_phnum; n++)
        if (segments[n].p_type == PT_LOAD) segments[n].p_memsz = INTPTR_MAX;
    ElfW(Shdr) *sections = (void *)(copy + vdso->e_shoff), *table = sections;
    while (table->sh_type != SHT_DYNSYM) table++;
    ElfW(Sym) *symbols = (void *)(copy + table->sh_offset);
    for (size_t n = 0; n < table->sh_size / sizeof *symbols; n++) {
        const char *name = copy + sections[table->sh_link].sh_offset + symbols[n].st_name;
        uintptr_t real = (uintptr_t)vdso + symbols[n].st_value;
        uintptr_t address = strstr(name, "clock_gettime") ? (uintptr_t)simulated : real;
        symbols[n].st_value = address - (uintptr_t)copy;
    }
}
