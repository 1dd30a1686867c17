//! C, C++, Python and Java programs that were written against the last release run with today's library.
//!
//! The files in `golden/RELEASE/` are frozen: the examples and the manual's programs as released, and
//! `api.c`, `api.py` and `java-api.txt`, which name everything public. If one fails, the library has
//! broken its users: see `bench/tests/compat/README.md`.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::{Process, beside_others};
use leasehold_harness::released;
use rustix::thread::{CpuSet, sched_getaffinity};

use crate::support::{
    PATIENCE, command, include_dir, is_installed, lib_dir, package_dir, run, work_dir,
};

const RELEASE: &str = "d7bb92dc";

fn golden() -> PathBuf {
    package_dir().join("tests/library/golden").join(RELEASE)
}

fn frozen(name: &str) -> PathBuf {
    golden().join(name)
}

/// Returns a directory with the released headers, or `None` if git lacks them.
fn headers() -> Option<PathBuf> {
    // Other tests may be compiling with the files.
    static WRITING: Mutex<()> = Mutex::new(());
    let (dir, _turn) = (scratch(RELEASE), WRITING.lock());
    fs::create_dir_all(&dir).expect("writable");
    for name in ["leasehold.h", "leasehold.hpp"] {
        let text = released::file(RELEASE, &format!("client-c/include/{name}"))?;
        if fs::read_to_string(dir.join(name)).ok().as_ref() != Some(&text) {
            fs::write(dir.join(name), text).expect("writable");
        }
    }
    Some(dir)
}

/// Returns a path for a file that a test generates.
fn scratch(name: &str) -> PathBuf {
    let dir = work_dir().join("compat");
    fs::create_dir_all(&dir).expect("writable");
    dir.join(name)
}

/// Copies a frozen program, with the cluster's address in place of the default one.
fn with_address(file: &Path, cluster: &Cluster) -> PathBuf {
    let name = file.file_name().expect("a file").to_string_lossy();
    let text = fs::read_to_string(file).expect("text");
    assert!(text.contains("127.0.0.1:7400"), "{name} has no address");
    let copy = scratch(&name);
    fs::write(&copy, text.replace("127.0.0.1:7400", &cluster.endpoint_list())).expect("writable");
    copy
}

/// Compiles a program with the header in `headers`, and links it with today's library.
fn build(source: &Path, headers: &Path, name: &str) -> PathBuf {
    let program = scratch(name);
    let is_cpp = source.extension().is_some_and(|it| it == "cpp");
    let (compiler, standard) = if is_cpp { ("g++", "-std=c++17") } else { ("gcc", "-std=c11") };
    let mut gcc = Command::new(compiler);
    gcc.args([standard, "-D_GNU_SOURCE", "-Wall", "-Werror", "-Wno-deprecated-declarations"]);
    gcc.arg("-I").arg(headers).arg(source).arg("-o").arg(&program);
    run(gcc.arg("-L").arg(lib_dir()).arg("-lleasehold"));
    program
}

#[test]
fn the_header_and_the_library_have_every_released_name() {
    for headers in headers().into_iter().chain([include_dir()]) {
        run(&mut command(&build(&frozen("api.c"), &headers, "api")));
    }
}

#[test]
fn programs_built_with_the_released_header_run() {
    let Some(headers) = headers() else { return };
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::default()).expect("it starts");
    let gateway = build(&frozen("gateway.c"), &headers, "gateway");
    let readme = with_address(&frozen("readme.c"), &cluster);
    let readme = build(&readme, &headers, "readme");
    let output = run(&mut command(&readme));
    assert!(String::from_utf8_lossy(&output.stdout).contains(" token "), "{output:?}");

    let exchange = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let port = exchange.local_addr().expect("it listens").port();
    let mut gateway = command(&gateway);
    gateway.arg(cluster.endpoint_list()).arg(port.to_string()).arg("old");
    let mut gateway = Process::spawn(gateway).expect("it starts");
    let (mut stream, _) = exchange.accept().expect("it connects");
    stream.set_read_timeout(Some(PATIENCE)).expect("not zero");
    // Only answers are sent: a standby takes anything else for the end of the connection.
    let lines = BufReader::new(stream.try_clone().expect("a descriptor")).lines();
    let order = lines.map_while(Result::ok).find(|line| {
        stream.write_all(b"next 7\n").expect("it is connected");
        line.starts_with("order ")
    });
    drop(stream);
    assert!(order.as_ref().is_some_and(|order| order.ends_with(" 7")), "{order:?}");
    // The connection is closed now, and a gateway without its exchange exits with 1.
    assert_eq!(gateway.wait(PATIENCE).expect("it ends").code(), Some(1));
}

#[test]
fn a_released_worker_and_a_guarded_program_run() {
    let Some(headers) = headers() else { return };
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts");
    let built =
        |name| build(&with_address(&frozen(name).with_extension("c"), &cluster), &headers, name);
    let worker = built("readme_group");
    // It leaves after a second, on a busy machine perhaps without a partition.
    until("it gets a partition", || run(&mut command(&worker)).stdout.ends_with(b" is mine\n"));

    let mut guard = cluster.command_line().expect("it is built");
    guard.args(["guard", "--"]).arg(built("guarded")).env("LD_LIBRARY_PATH", lib_dir());
    // The second run gets the lock only if the guard has freed it.
    for _ in 0..2 {
        assert_eq!(guard.status().expect("it runs").code(), Some(137));
    }
}

#[test]
fn a_released_program_keeps_its_lock_between_orders() {
    let Some(headers) = headers() else { return };
    let accounts = build(&frozen("accounts.c"), &headers, "accounts");
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts");
    fs::write(scratch("orders"), "7\n7\n").expect("writable");
    let orders = File::open(scratch("orders")).expect("readable");
    let output = run(command(&accounts).arg(cluster.endpoint_list()).stdin(orders));
    let (first, second) = output.stdout.split_at(output.stdout.len() / 2);
    assert!(first.starts_with(b"account 7, token ") && first == second, "{output:?}");
}

#[test]
fn a_released_pinned_leader_sends_orders() {
    let allowed = sched_getaffinity(None).expect("readable");
    let cpu = (0..CpuSet::MAX_CPU).find(|cpu| allowed.is_set(*cpu)).expect("a CPU");
    let Some(headers) = headers() else { return };
    let mut pinned = command(&build(&frozen("pinned.c"), &headers, "pinned"));
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts");
    let orders = cluster.path().join("orders");
    pinned.arg(cpu.to_string()).env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
    pinned.stdout(File::create(&orders).expect("writable"));
    let _running = Process::spawn(pinned).expect("it starts");
    until("an order", || fs::read_to_string(&orders).expect("text").contains("fencing token"));
}

#[test]
fn a_released_program_reads_its_counters() {
    run_checks("metrics");
}

#[test]
fn a_released_program_begins_every_request() {
    run_checks("calls");
}

#[test]
fn a_released_event_loop_runs() {
    let Some(headers) = headers() else { return };
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts");
    let source = with_address(&frozen("readme_loop.c"), &cluster);
    let output = run(&mut command(&build(&source, &headers, "readme_loop")));
    assert!(output.stdout.ends_with(b"released\n"), "{output:?}");
}

#[test]
#[ignore = "slow"]
fn a_released_standby_takes_over_out_of_turn() {
    run_checks("standby");
}

/// Runs a program that checks its own results.
fn run_checks(name: &str) {
    let Some(headers) = headers() else { return };
    let program = build(&frozen(name).with_extension("c"), &headers, name);
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts");
    run(command(&program).arg(cluster.endpoint_list()));
}

#[test]
#[ignore = "external"]
fn released_cpp_programs_run_with_either_header() {
    if !is_installed("g++") {
        return;
    }
    let _slot = beside_others();
    for headers in headers().into_iter().chain([include_dir()]) {
        let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts");
        let readme = with_address(&frozen("readme.cpp"), &cluster);
        for source in [readme, frozen("classes.cpp"), frozen("api.cpp")] {
            run(command(&build(&source, &headers, "cpp")).arg(cluster.endpoint_list()));
        }
    }
}

mod java;

mod python {
    use std::process::Stdio;

    use super::{Cluster, Path, Spec, beside_others, command, golden, package_dir, with_address};
    use crate::support::{is_installed, run_to_end};

    #[test]
    #[ignore = "external"]
    fn released_programs_run_and_find_every_name() {
        if !is_installed("python3") {
            return;
        }
        let _slot = beside_others();
        let cluster = Cluster::start(Spec::default()).expect("it starts");
        let files = std::fs::read_dir(golden()).expect("it was captured");
        let files = files.map(|file| file.expect("readable").path());
        for file in files.filter(|file| file.extension().is_some_and(|it| it == "py")) {
            let mut python = command(Path::new("python3"));
            python.arg("-B").arg(with_address(&file, &cluster));
            python.env("PYTHONPATH", package_dir().join("python")).stdout(Stdio::null());
            run_to_end(python);
        }
    }
}
