//! The programs in `tests/c`, each of which checks itself.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::{Process, beside_others};

use crate::support::{
    Build, PATIENCE, build, command, is_installed, lib_dir, package_dir, pkg_config, run,
    run_to_end, work_dir,
};

fn source(name: &str) -> PathBuf {
    package_dir().join("tests/c").join(name).with_extension("c")
}

fn cluster() -> Cluster {
    Cluster::start(Spec::default()).expect("it starts")
}

fn run_all(build_as: Build, names: &[&str]) {
    let programs: Vec<_> = names.iter().map(|name| build(&source(name), build_as)).collect();
    let _slot = beside_others();
    let cluster = cluster();
    for program in programs {
        let mut command = command(&program);
        command.arg(cluster.endpoint_list());
        run_to_end(command);
    }
}

#[test]
fn c_programs_use_the_shared_library() {
    run_all(Build::CShared, &["use", "more", "misuse", "threads", "fork", "fault", "fence"]);
}

#[test]
fn every_request_can_be_begun() {
    run_all(Build::CShared, &["calls"]);
}

#[test]
fn a_holder_learns_that_its_lock_is_wanted() {
    run_all(Build::CShared, &["wanted"]);
}

#[test]
#[ignore = "slow"]
fn a_standby_follows_its_place_and_takes_over_out_of_turn() {
    run_all(Build::CShared, &["standby"]);
}

#[test]
fn a_grant_explains_itself_and_a_client_has_counters() {
    run_all(Build::CShared, &["metrics"]);
}

#[test]
fn interrupted_work_delays_the_next_holder_and_failed_work_backs_off() {
    run_all(Build::CShared, &["endings"]);
}

#[test]
#[ignore = "slow"]
fn a_client_that_is_not_kept_alive_stands_still() {
    run_all(Build::CShared, &["stuck"]);
}

#[test]
fn the_librarys_threads_do_not_inherit_a_pinned_callers_cpu_or_policy() {
    run_all(Build::CShared, &["placed"]);
}

#[test]
fn the_calls_of_a_hot_loop_allocate_nothing_and_make_no_system_call() {
    run_all(Build::CShared, &["hot"]);
}

#[test]
fn a_pool_gives_each_shared_request_a_session() {
    run_all(Build::CShared, &["pool"]);
}

#[test]
fn a_refusal_that_overtakes_its_call_is_still_an_event() {
    run_all(Build::CShared, &["preempted"]);
}

#[test]
#[ignore = "external"]
fn cpp_programs_use_the_static_library() {
    if !is_installed("g++") {
        return;
    }
    let names = ["use", "more", "misuse", "threads", "fork", "fault", "fence", "placed"];
    run_all(Build::CppStatic, &names);
}

#[test]
#[ignore = "external"]
fn cpp_programs_find_the_classes_with_cmake() {
    if !is_installed("g++") || !is_installed("cmake") {
        return;
    }
    let built = work_dir().join("cmake");
    let mut cmake = Command::new("cmake");
    cmake.env("CMAKE_PREFIX_PATH", lib_dir().join("..")).env_remove("MAKEFLAGS");
    run(cmake.arg("-S").arg(package_dir().join("tests/cmake")).arg("-B").arg(&built));
    run(Command::new("cmake").env_remove("MAKEFLAGS").arg("--build").arg(&built));
    let bundle = built.join("bundle");
    let _ = std::fs::remove_dir_all(&bundle);
    run(Command::new("cmake").arg("--install").arg(&built).arg("--prefix").arg(&bundle));
    assert!(bundle.join("lib/libleasehold.so.0").is_file(), "the link leads to no library");
    let _slot = beside_others();
    let cluster = cluster();
    for name in ["shared", "static", "standalone"] {
        let mut program = Command::new(built.join(name));
        program.arg(cluster.endpoint_list());
        run_to_end(program);
    }
}

#[test]
#[ignore = "external"]
fn memory_is_used_correctly() {
    if !is_installed("valgrind") {
        return;
    }
    // After a fault the library keeps what it can no longer trust, so `fault` is not among these.
    let programs = ["use", "more", "misuse", "threads", "pool", "calls"]
        .map(|name| build(&source(name), Build::CShared));
    let _slot = beside_others();
    let cluster = cluster();
    for program in programs {
        let mut valgrind = command("valgrind".as_ref());
        // Otherwise a thread that never pauses can keep the library from renewing for a whole TTL.
        valgrind.args(["--quiet", "--fair-sched=yes", "--error-exitcode=99", "--leak-check=full"]);
        valgrind.args(["--show-leak-kinds=definite", "--errors-for-leak-kinds=definite"]);
        valgrind.arg(program).arg(cluster.endpoint_list());
        run_to_end(valgrind);
    }
}

#[test]
fn a_program_is_warned_of_a_loss_and_its_close_ends_in_time() {
    let program = build(&source("outage"), Build::CShared);
    let _slot = beside_others();
    let mut cluster = cluster();
    let mut command = command(&program);
    command.arg(cluster.endpoint_list()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut process = Process::spawn(command).expect("it starts");
    let mut stdin = process.child().stdin.take().expect("piped");
    let mut lines = BufReader::new(process.child().stdout.take().expect("piped")).lines();
    let mut says = |expected: &str| {
        let line = lines.next().expect("it goes on").expect("it prints text");
        assert_eq!(line, expected);
    };
    says("held");
    for node in [1, 2] {
        cluster.kill(node).expect("it runs");
    }
    writeln!(stdin, "go").expect("it reads");
    says("lost");
    assert!(process.wait(PATIENCE).expect("it ends").success());
}

/// The first thing that a newcomer does: the program of the manual, built with the line that the
/// manual gives.
#[test]
#[ignore = "external"]
fn the_manual_is_right() {
    if !is_installed("pkg-config") {
        return;
    }
    let manual = std::fs::read_to_string(package_dir().join("include/leasehold.h")).expect("UTF-8");
    let code = manual.lines().skip_while(|line| !line.contains("#include <leasehold.h>"));
    let code = code.take_while(|line| line.starts_with(" *     ") || line.trim() == "*");
    let code: Vec<&str> = code.map(|line| line.get(7..).unwrap_or("")).collect();
    let _slot = beside_others();
    let cluster = cluster();
    let code = code.join("\n").replace("127.0.0.1:7400", &cluster.endpoint_list());
    std::fs::create_dir_all(work_dir()).expect("writable");
    std::fs::write(work_dir().join("nightly.c"), code).expect("writable");
    for linking in [&[][..], &["--static"]] {
        let mut cc = command("cc".as_ref());
        cc.current_dir(work_dir()).args(["-o", "nightly", "nightly.c"]);
        run(cc.args(linking).args(pkg_config(&[linking, &["--cflags", "--libs"]].concat())));
        let output = run(command(&work_dir().join("nightly")).current_dir(work_dir()));
        let output = String::from_utf8(output.stdout).expect("it prints text");
        assert_eq!(output.lines().count(), 100, "{output}");
        assert!(output.starts_with("record 0, token "), "{output}");
    }
}
