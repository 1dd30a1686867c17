//! Keeps AWS-LC to `malloc` and `free`, whatever else the process has loaded.
//!
//! AWS-LC has weak references to other allocators' functions, and uses any that it finds. Beside jemalloc it would
//! pass memory from `malloc` to `sdallocx`. A hidden reference is not resolved outside the shared library, so it stays
//! null. `static-library.sh` does the same for the static one.

#[allow(unsafe_code, reason = "it declares symbols, and has no instructions")]
mod symbols {
    std::arch::global_asm!(
        ".weak sdallocx, OPENSSL_memory_alloc, OPENSSL_memory_free",
        ".hidden sdallocx, OPENSSL_memory_alloc, OPENSSL_memory_free",
        ".weak OPENSSL_memory_get_size, OPENSSL_memory_realloc",
        ".hidden OPENSSL_memory_get_size, OPENSSL_memory_realloc",
    );
}
