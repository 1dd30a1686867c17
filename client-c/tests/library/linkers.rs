//! The linkers that users build the library with, or link it with.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use leasehold_harness::cluster::Spec;
use leasehold_harness::command::Printed as _;
use leasehold_harness::process::beside_others;

use crate::guest::{secure_node, source};
use crate::support::{Build, command, compiler, is_installed, lib_dir, package_dir, run, work_dir};

fn linkers() -> impl Iterator<Item = &'static str> {
    ["bfd", "lld", "gold", "mold"].into_iter().filter(|name| is_installed(&format!("ld.{name}")))
}

#[test]
#[ignore = "external"]
fn each_linker_makes_a_program_that_uses_tls_until_its_very_end() {
    let _slot = beside_others();
    let (_node, address) = secure_node(Spec { nodes: 1, ..Spec::default() });
    for linker in linkers() {
        for library in ["libleasehold.so", "libleasehold.a"] {
            let (mut gcc, program) = (compiler(Build::CShared), work_dir().join("linked"));
            gcc.arg(source("after_exit.c")).args(["-x", "none"]).arg(lib_dir().join(library));
            run(gcc.arg(format!("-fuse-ld={linker}")).args(["-lm", "-ldl", "-o"]).arg(&program));
            assert_eq!(run(command(&program).arg(&address)).stdout(), "ended\n", "{linker}");
        }
    }
}

/// Another linker makes Cargo compile everything again, so a small library gets our build script.
#[test]
#[ignore = "external"]
fn the_build_script_drops_the_destructors_whichever_linker_is_chosen() {
    const MANIFEST: &str = r#"
        package = { name = "small", edition = "2024" }
        lib = { crate-type = ["cdylib"] }
        build-dependencies = { cc = "1" }
        [workspace]"#;
    const SOURCE: &str = r#"
        extern "C" fn destructor() {}
        #[used]
        #[unsafe(link_section = ".fini_array")]
        static DESTRUCTOR: extern "C" fn() = destructor;"#;
    let package = tempfile::tempdir().expect("a directory");
    let package = package.path();
    fs::create_dir(package.join("src")).expect("writable");
    fs::write(package.join("Cargo.toml"), MANIFEST).expect("writable");
    fs::write(package.join("src/lib.rs"), SOURCE).expect("writable");
    fs::copy(package_dir().join("../Cargo.lock"), package.join("Cargo.lock")).expect("it exists");
    for file in ["build.rs", "no-destructors.ld", "src/allocator.c"] {
        symlink(package_dir().join(file), package.join(file)).expect("writable");
    }
    // With a target, the flags do not apply to the build script, which is then compiled only once.
    let target = run(Command::new("rustc").args(["--print", "host-tuple"])).stdout();
    let library = package.join("target").join(target.trim()).join("debug/libsmall.so");
    for linker in linkers() {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--offline", "--target", target.trim(), "--target-dir", "target"]);
        run(cargo.current_dir(package).env("RUSTFLAGS", format!("-Clink-arg=-fuse-ld={linker}")));
        let listed = run(Command::new("readelf").arg("--dynamic").arg(&library)).stdout();
        assert!(listed.contains("SONAME") && !listed.contains("FINI_ARRAY"), "{linker}: {listed}");
    }
}
