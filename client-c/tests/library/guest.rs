//! The library as a guest in a process: at its end, in a sandbox, under a sanitizer, and linked statically.

use std::path::PathBuf;
use std::process::{Command, Output};

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::deny::kill_on_scheduling_calls;
use leasehold_harness::key_exchange::{POST_QUANTUM, groups};
use leasehold_harness::process::beside_others;

use crate::support::{
    Build, build, command, compiler, installed, is_installed, lib_dir, package_dir, pkg_config,
    run, skipped, work_dir,
};

pub(crate) fn source(name: &str) -> PathBuf {
    package_dir().join("tests/c").join(name)
}

fn node() -> Cluster {
    Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts")
}

/// Also returns the address, with the files of a client.
pub(crate) fn secure_node(spec: Spec) -> (Cluster, String) {
    let spec = spec.secure().expect("keys are made");
    let keys = spec.keys.clone().expect("it is secure");
    let [ca, cert, key] = keys.variables().map(|(_, path)| path.display().to_string());
    let node = Cluster::start(spec).expect("it starts");
    let address = format!("{}?ca={ca}&cert={cert}&cert-key={key}", node.endpoint_list());
    (node, address)
}

/// Runs a program beside a node. It must print no error, and leave none of these keys taken.
fn ends_cleanly(name: &str, build_as: Build, keys: &[&str]) -> Output {
    let program = build(&source(name), build_as);
    let _slot = beside_others();
    let node = node();
    let output = run(command(&program).arg(node.endpoint_list()));
    assert_eq!(output.stderr(), "");
    for key in keys {
        assert!(node.cli(&["lock", "--try", key, "--", "true"]).status.success(), "{key} is taken");
    }
    output
}

#[test]
fn every_call_works_while_a_thread_or_the_process_ends() {
    let output = ends_cleanly("ending.c", Build::CShared, &["thread", "handler", "destructor"]);
    assert_eq!(output.stdout(), "ended\n");
}

#[test]
#[ignore = "external"]
fn globals_and_thread_locals_of_cpp_release_their_locks() {
    if is_installed("g++") {
        ends_cleanly("globals.cpp", Build::CppStatic, &["global", "thread-local"]);
        ends_cleanly("ending.c", Build::CppStatic, &["thread", "handler", "destructor"]);
    }
}

#[test]
#[ignore = "slow"]
fn a_loss_is_reported_without_the_clients_thread() {
    ends_cleanly("unattended.c", Build::CShared, &[]);
}

#[test]
#[ignore = "external"]
fn programs_survive_a_filter_that_kills_for_scheduling_calls() {
    if !is_installed("chrt") {
        return;
    }
    let program = build(&source("ending.c"), Build::CShared);
    let _slot = beside_others();
    let node = node();
    // A name, so that threads for look-ups start too.
    let address = node.endpoint_list().replace("127.0.0.1", "localhost");
    let with_policy = |policy, priority| {
        // The programs inherit this thread's policy, as they would systemd's `CPUSchedulingPolicy`.
        let thread = rustix::thread::gettid().as_raw_pid().to_string();
        if !Command::new("chrt").args([policy, "--pid", priority, &thread]).run().status.success() {
            return skipped(&format!("chrt {policy} is not allowed"));
        }
        let (mut c, mut lock) = (command(&program), node.command_line().expect("built"));
        c.arg(&address);
        lock.args(["lock", "--endpoints", &address, "k", "--", "true"]);
        for mut command in [c, lock] {
            kill_on_scheduling_calls(&mut command);
            run(&mut command);
        }
    };
    for (policy, priority) in [("--batch", "0"), ("--idle", "0"), ("--fifo", "1"), ("--rr", "1")] {
        std::thread::scope(|scope| drop(scope.spawn(|| with_policy(policy, priority))));
    }
}

#[test]
#[ignore = "external"]
fn the_thread_sanitizer_is_silent_with_the_suppressions() {
    let program = work_dir().join("threads-tsan");
    let mut gcc = compiler(Build::CShared);
    gcc.arg("-fsanitize=thread").arg(source("threads.c")).args(["-x", "none", "-o"]).arg(&program);
    run(gcc.arg("-L").arg(lib_dir()).arg("-lleasehold"));
    let file = pkg_config(&["--variable=tsan_suppressions"]).concat();
    // Only some versions of pkg-config put the staging directory before a variable.
    let file = file.trim_start_matches(installed().to_str().expect("UTF-8"));
    let _slot = beside_others();
    let node = node();
    let sanitized = |options: String| {
        // Older sanitizers cannot cope with the address randomisation of newer kernels.
        let mut setarch = command("setarch".as_ref());
        setarch.arg("-R").arg(&program).arg(node.endpoint_list()).env("TSAN_OPTIONS", options).run()
    };
    let quiet = sanitized(format!("suppressions={}{file}", installed().display()));
    assert!(quiet.status.success() && quiet.stderr.is_empty(), "{}", quiet.text());
    assert!(sanitized("halt_on_error=1".to_owned()).stderr().contains("data race"));
}

#[test]
#[ignore = "external"]
fn tls_works_beside_openssl_and_forks() {
    if !Command::new("pkg-config").args(["--exists", "openssl"]).run().status.success() {
        return skipped("OpenSSL's headers are not installed");
    }
    let _slot = beside_others();
    let spec = Spec { nodes: 1, proxied_clients: true, ..Spec::default() };
    let (node, address) = secure_node(spec);
    let proxy = node.links().client(1).unwrap();
    proxy.record();
    for library in ["libleasehold.so", "libleasehold.a"] {
        let (mut gcc, program) = (compiler(Build::CShared), work_dir().join("encrypted"));
        gcc.arg(source("encrypted.c")).args(["-x", "none"]).arg(lib_dir().join(library));
        run(gcc.args(["-lssl", "-lcrypto", "-lpthread", "-lm", "-ldl", "-o"]).arg(&program));
        run(command(&program).arg(&address));
    }
    let groups = groups(proxy);
    assert!(!groups.is_empty() && groups.iter().all(|group| *group == POST_QUANTUM), "{groups:x?}");
}

#[test]
#[ignore = "slow"]
fn tls_works_beside_other_allocators_and_while_the_process_ends() {
    let allocator = work_dir().join("liballocator.so");
    let mut gcc = compiler(Build::CShared);
    run(gcc.arg(source("allocator.c")).args(["-shared", "-fPIC", "-o"]).arg(&allocator));
    let _slot = beside_others();
    let (_node, address) = secure_node(Spec { nodes: 1, ..Spec::default() });
    for name in ["ending.c", "after_exit.c"] {
        for library in ["libleasehold.so", "libleasehold.a"] {
            let (mut gcc, program) = (compiler(Build::CShared), work_dir().join("guest"));
            gcc.arg(source(name)).args(["-x", "none"]).arg(lib_dir().join(library));
            gcc.arg("-Wl,--no-as-needed").arg(&allocator);
            run(gcc.args(["-lm", "-ldl", "-o"]).arg(&program));
            assert_eq!(
                run(command(&program).arg(&address)).stdout(),
                "ended\n",
                "{name}, {library}"
            );
        }
    }
}

/// Any other name could be found in one process and not in another, and so change what the library does there.
#[test]
fn the_libraries_take_only_the_systems_functions_from_their_host() {
    let undefined = |flag, file| {
        let mut nm = Command::new("nm");
        let listed =
            run(nm.args([flag, "--undefined-only", "-j"]).arg(lib_dir().join(file))).stdout();
        listed.lines().filter(|line| !line.ends_with(':')).map(str::to_owned).collect::<Vec<_>>()
    };
    let of_startup_files =
        ["__gmon_start__", "_ITM_registerTMCloneTable", "_ITM_deregisterTMCloneTable"];
    let of_shared = undefined("--dynamic", "libleasehold.so");
    assert!(of_shared.iter().any(|name| name.starts_with("malloc@")), "{of_shared:?}");
    for name in &of_shared {
        let is_of_system = name.contains("@GLIBC_") || name.contains("@GCC_");
        assert!(is_of_system || of_startup_files.contains(&name.as_str()), "{name}");
    }
    let of_static = undefined("--extern-only", "libleasehold.a");
    let is_of_allocator = |name: &&String| name.contains("OPENSSL") || name.starts_with("sdalloc");
    assert_eq!(of_static.iter().find(is_of_allocator), None);
}

#[test]
fn the_static_library_defines_only_its_own_names() {
    let names = |flag, file| {
        let mut nm = Command::new("nm");
        let listed =
            run(nm.args([flag, "--defined-only", "-j"]).arg(lib_dir().join(file))).stdout();
        listed.lines().filter(|line| !line.ends_with(':')).map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(names("--extern-only", "libleasehold.a"), names("--dynamic", "libleasehold.so"));

    let (mut gcc, program) = (compiler(Build::CShared), work_dir().join("libm"));
    gcc.arg(source("libm.c")).args(["-x", "none"]).arg(lib_dir().join("libleasehold.a"));
    run(gcc.args(["-lm", "-ldl", "-o"]).arg(&program));
    run(&mut Command::new(program));
}
