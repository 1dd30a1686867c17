/* Keeps AWS-LC to malloc and free, whatever else the process has loaded.
 *
 * AWS-LC has weak references to these names, and uses any that it finds. Beside jemalloc it would pass memory from malloc
 * to sdallocx. Every linker prefers a definition within the library, and a hidden one is seen by nobody else. */
#define _GNU_SOURCE
#include <malloc.h>
#include <stdlib.h>
#include <string.h>

#pragma GCC visibility push(hidden)

void *OPENSSL_memory_alloc(size_t size) { return malloc(size); }

size_t OPENSSL_memory_get_size(void *memory) { return malloc_usable_size(memory); }

/* AWS-LC leaves it to this function to wipe its secrets. */
void OPENSSL_memory_free(void *memory) {
    explicit_bzero(memory, malloc_usable_size(memory));
    free(memory);
}

/* Unlike realloc, it leaves no copy behind. */
void *OPENSSL_memory_realloc(void *memory, size_t size) {
    size_t old_size = malloc_usable_size(memory);
    void *moved = malloc(size);
    if (moved == NULL) return NULL;
    memcpy(moved, memory, old_size < size ? old_size : size);
    OPENSSL_memory_free(memory);
    return moved;
}

void sdallocx(void *memory, size_t size, int flags) {
    (void)size, (void)flags;
    free(memory);
}
