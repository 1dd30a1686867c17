/* A library with the functions of allocators for which AWS-LC looks. None of them serves `malloc`. */
#include <stdlib.h>

void sdallocx(void) { abort(); }
void OPENSSL_memory_alloc(void) { abort(); }
void OPENSSL_memory_free(void) { abort(); }
void OPENSSL_memory_get_size(void) { abort(); }
void OPENSSL_memory_realloc(void) { abort(); }
