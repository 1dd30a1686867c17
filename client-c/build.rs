//! Links the shared library: with a soname, which Cargo does not give it, and without destructors.

use std::env;
use std::process::{Command, Stdio};

/// Raised only when programs that were built with an older header would no longer run.
const SONAME: &str = "libleasehold.so.0";

fn main() {
    for file in ["build.rs", "no-destructors.ld", "src/allocator.c"] {
        println!("cargo::rerun-if-changed={file}");
    }
    // `mold -run` replaces every linker through this variable.
    println!("cargo::rerun-if-env-changed=LD_PRELOAD");
    // A weak reference takes nothing from an archive.
    cc::Build::new()
        .file("src/allocator.c")
        .link_lib_modifier("+whole-archive")
        .compile("allocator");

    println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,{SONAME}");
    // The library has a thread and fork handlers, so `dlclose` must leave it in memory.
    println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");

    let script = format!("-T{}/no-destructors.ld", variable("CARGO_MANIFEST_DIR"));
    // GNU ld and LLD read such a script, but gold and mold do not.
    let choices: [&[&str]; 2] = [&[&script], &[&script, "-fuse-ld=bfd"]];
    let Some(arguments) = choices.into_iter().find(|arguments| links_with(arguments)) else {
        let text = "with this linker, TLS in libleasehold.so can abort an exiting process";
        return println!("cargo::warning={text}");
    };
    for argument in arguments {
        println!("cargo::rustc-cdylib-link-arg={argument}");
    }
}

/// Tries to link an empty library as Cargo will link ours.
fn links_with(arguments: &[&str]) -> bool {
    let mut rustc = Command::new(variable("RUSTC"));
    rustc.args(["-", "--crate-type=cdylib", "--target", &variable("TARGET")]);
    rustc.args(["--out-dir", &variable("OUT_DIR")]);
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.args(variable("CARGO_ENCODED_RUSTFLAGS").split_terminator('\x1f'));
    rustc.args(arguments.iter().map(|argument| format!("-Clink-arg={argument}")));
    rustc.stdin(Stdio::null()).output().is_ok_and(|output| output.status.success())
}

fn variable(name: &str) -> String {
    env::var(name).expect("Cargo sets it")
}
