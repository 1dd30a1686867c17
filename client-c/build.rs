//! Links the shared library: with a soname, which Cargo does not give it, and without destructors.

use std::env;

/// Raised only when programs that were built with an older header would no longer run.
const SONAME: &str = "libleasehold.so.0";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,{SONAME}");
    // The library has a thread and fork handlers, so `dlclose` must leave it in memory.
    println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");

    println!("cargo::rerun-if-changed=no-destructors.ld");
    if linker_reads_scripts() {
        let package = env::var("CARGO_MANIFEST_DIR").expect("Cargo sets it");
        println!("cargo::rustc-cdylib-link-arg=-T{package}/no-destructors.ld");
    } else {
        println!(
            "cargo::warning=with this linker, TLS in libleasehold.so can abort an exiting process"
        );
    }
}

/// The default linkers do, GNU ld and LLD.
fn linker_reads_scripts() -> bool {
    let choice = ["RUSTC_LINKER", "CARGO_ENCODED_RUSTFLAGS"].map(env::var);
    let names = |linker| choice.iter().flatten().any(|value| value.contains(linker));
    !["mold", "gold", "wild"].into_iter().any(names)
}
