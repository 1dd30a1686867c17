//! C and Python programs that were written against release 36b3356 run with today's library.
//!
//! The files in `golden/36b3356/` are frozen: the header, the example and the README programs as
//! released, and `api.c` and `api.py`, which name everything public. If one fails, the library has
//! broken its users: restore what was removed, and do not edit the file.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::{Process, beside_others};

use crate::support::{PATIENCE, command, include_dir, lib_dir, package_dir, run, work_dir};

fn golden() -> PathBuf {
    package_dir().join("tests/library/golden/36b3356")
}

/// Returns a path for a file that a test generates.
fn scratch(name: &str) -> PathBuf {
    let dir = work_dir().join("compat");
    fs::create_dir_all(&dir).expect("writable");
    dir.join(name)
}

/// Copies a frozen program, with the cluster's address in place of the default one.
fn with_address(name: &str, cluster: &Cluster) -> PathBuf {
    let text = fs::read_to_string(golden().join(name)).expect("text");
    assert!(text.contains("127.0.0.1:7400"), "{name} has no address");
    let copy = scratch(name);
    fs::write(&copy, text.replace("127.0.0.1:7400", &cluster.endpoint_list())).expect("writable");
    copy
}

/// Compiles a program with the header in `headers`, and links it with today's library.
fn build(source: &Path, headers: &Path, name: &str) -> PathBuf {
    let program = scratch(name);
    let mut gcc = Command::new("gcc");
    gcc.args(["-std=c11", "-D_GNU_SOURCE", "-Wall", "-Werror", "-Wno-deprecated-declarations"]);
    gcc.arg("-I").arg(headers).arg(source).arg("-o").arg(&program);
    run(gcc.arg("-L").arg(lib_dir()).arg("-lleasehold"));
    program
}

#[test]
fn the_header_and_the_library_have_every_released_name() {
    let source = golden().join("api.c");
    run(&mut command(&build(&source, &golden(), "api-released")));
    run(&mut command(&build(&source, &include_dir(), "api-current")));
}

#[test]
fn programs_built_with_the_released_header_run() {
    let gateway = build(&golden().join("gateway.c"), &golden(), "gateway");
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::default()).expect("it starts");

    let readme = build(&with_address("readme.c", &cluster), &golden(), "readme");
    let output = run(&mut command(&readme));
    assert!(output.stdout.starts_with(b"it is mine, token "), "{output:?}");

    let exchange = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let port = exchange.local_addr().expect("it listens").port();
    let mut gateway = command(&gateway);
    gateway.arg(cluster.endpoint_list()).arg(port.to_string()).arg("old");
    let mut gateway = Process::spawn(gateway).expect("it starts");
    let (mut stream, _) = exchange.accept().expect("it connects");
    stream.set_read_timeout(Some(PATIENCE)).expect("not zero");
    // The answers are sent in advance, because the gateway waits only a second for each.
    stream.write_all("next 7\n".repeat(100).as_bytes()).expect("it is connected");
    let lines = BufReader::new(stream).lines();
    let order = lines.map_while(Result::ok).find(|line| line.starts_with("order "));
    assert!(order.as_ref().is_some_and(|order| order.ends_with(" 7")), "{order:?}");
    // The connection is closed now, and a gateway without its exchange exits with 1.
    assert_eq!(gateway.wait(PATIENCE).expect("it ends").code(), Some(1));
}

mod python {
    use std::process::Stdio;

    use super::{Cluster, Path, Spec, beside_others, command, package_dir, with_address};
    use crate::support::{is_installed, run_to_end};

    #[test]
    fn released_programs_run_and_find_every_name() {
        if !is_installed("python3") {
            return;
        }
        let _slot = beside_others();
        let cluster = Cluster::start(Spec::default()).expect("it starts");
        for name in [
            "api.py",
            "readme.py",
            "readme_asyncio.py",
            "readme_election.py",
            "readme_lock.py",
            "readme_semaphore.py",
        ] {
            let mut python = command(Path::new("python3"));
            python.arg("-B").arg(with_address(name, &cluster));
            python.env("PYTHONPATH", package_dir().join("python")).stdout(Stdio::null());
            run_to_end(python);
        }
    }
}
