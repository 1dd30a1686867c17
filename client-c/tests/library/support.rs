//! Installs the library once, and builds and runs programs that use it.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;
use std::time::Duration;

use leasehold_harness::process::{Process, tool};
use leasehold_harness::skip;
pub(crate) use leasehold_harness::skip::skipped;

/// After this time a program hangs.
pub(crate) const PATIENCE: Duration = Duration::from_mins(5);

const PREFIX: &str = "/opt/leasehold";

/// How a program is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Build {
    CShared,
    CppStatic,
}

pub(crate) fn package_dir() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Where programs are built and the library is installed.
pub(crate) fn work_dir() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("libleasehold")
}

/// Runs a command to its end, which must be a success.
pub(crate) fn run(command: &mut Command) -> Output {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let (stdout, stderr) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}: {}\n{stdout}\n{stderr}", output.status);
    output
}

/// Whether a program is installed. If not, says which test is left out.
pub(crate) fn is_installed(program: &str) -> bool {
    skip::installed(&[program])
}

/// Installs the library as a package would, and returns the directory that stands for `/`.
pub(crate) fn installed() -> &'static Path {
    static INSTALLED: OnceLock<PathBuf> = OnceLock::new();
    INSTALLED.get_or_init(|| {
        tool("libleasehold_c.so").expect("it is built");
        let root = work_dir().join("root");
        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("target/tmp");
        let mut make = Command::new("make");
        // The library comes from `make build`, like the server. Building it alone would select other
        // features, and compile its dependencies again.
        make.arg("-C").arg(package_dir()).args(["install", "PROFILE=dev", "CARGO=true"]);
        make.arg(format!("PREFIX={PREFIX}")).arg(format!("DESTDIR={}", root.display()));
        // The outer make's flags and job server are not meant for this one.
        make.env_remove("MAKEFLAGS").env("CARGO_TARGET_DIR", target);
        run(&mut make);
        root
    })
}

pub(crate) fn lib_dir() -> PathBuf {
    installed().join(&PREFIX[1..]).join("lib")
}

pub(crate) fn include_dir() -> PathBuf {
    installed().join(&PREFIX[1..]).join("include")
}

/// What pkg-config says about the installed library.
pub(crate) fn pkg_config(arguments: &[&str]) -> Vec<String> {
    let mut command = Command::new("pkg-config");
    command.env("PKG_CONFIG_LIBDIR", lib_dir().join("pkgconfig"));
    command.env("PKG_CONFIG_SYSROOT_DIR", installed());
    let output = run(command.args(arguments).arg("leasehold"));
    let output = String::from_utf8(output.stdout).expect("it prints text");
    output.split_whitespace().map(str::to_owned).collect()
}

/// A compiler that treats every warning as an error.
pub(crate) fn compiler(build: Build) -> Command {
    let (program, language) = match build {
        Build::CShared => ("gcc", ["-x", "c", "-std=c23"]),
        Build::CppStatic => ("g++", ["-x", "c++", "-std=c++23"]),
    };
    let mut command = Command::new(program);
    command.args(["-D_GNU_SOURCE", "-g", "-Wall", "-Wextra", "-pedantic", "-Werror", "-pthread"]);
    command.args(language).arg("-I").arg(include_dir());
    command
}

/// Builds a program from one source file.
pub(crate) fn build(source: &Path, build: Build) -> PathBuf {
    let name = source.file_stem().expect("a file").to_string_lossy();
    let program = work_dir().join(format!("{name}-{build:?}"));
    // Another test may be building or running the same program.
    let draft = program.with_extension(format!("{:?}", std::thread::current().id()));
    let mut command = compiler(build);
    command.arg(source).args(["-x", "none", "-o"]).arg(&draft);
    match build {
        Build::CShared => {
            command.arg("-L").arg(lib_dir()).arg("-lleasehold");
        }
        Build::CppStatic => {
            // As in Libs.private of leasehold.pc.
            let system = ["-lutil", "-lrt", "-lpthread", "-lm", "-ldl", "-lc"];
            command.arg(lib_dir().join("libleasehold.a")).args(system);
        }
    }
    run(&mut command);
    std::fs::rename(draft, &program).expect("it was built");
    program
}

/// A command that finds the shared library.
pub(crate) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    // The fault that a test asks for needs no backtrace.
    command.env("LD_LIBRARY_PATH", lib_dir()).env("RUST_BACKTRACE", "0");
    command
}

/// Runs a program to its end, which must be a success within `PATIENCE`.
pub(crate) fn run_to_end(command: Command) {
    let text = format!("{command:?}");
    let mut process = Process::spawn(command).expect("it starts");
    let status = process.wait(PATIENCE).expect("it ends");
    assert!(status.success(), "{text}: {status}");
}
