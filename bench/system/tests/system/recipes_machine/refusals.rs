//! Machines that forbid `io_uring` or allow little locked memory, and signals without a meaning.

use std::process::{Command, Output, Stdio};

use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::deny::deny;
use leasehold_harness::process::{self, POLL, binary};
use leasehold_harness::worker::{Event, Order, Settings, Worker};
use rustix::process::Signal;

use leasehold_harness::bare::{self, until};

const TTL_MS: u32 = 600_000;
/// The documented exit code.
const IO_URING: i32 = 7;

fn alone(spec: Spec) -> Spec {
    Spec { nodes: 1, ..spec }
}

/// Starts a node that must fall back to epoll, takes a lock there, and stops it.
fn falls_back(cluster: &mut Cluster, change: impl FnOnce(&mut Command)) {
    let before = cluster.log(1).matches("io=epoll").count();
    let mut command = cluster.command(1).expect("a command");
    change(&mut command);
    cluster.spawn_as(1, command).expect("started");
    cluster.wait_ready(PATIENCE).expect("ready");
    let mut wire = bare::connect(cluster.addresses(1).client);
    let lease = bare::open_lease(&mut wire, TTL_MS);
    bare::grant(&mut wire, &lease, 1, &format!("key-{before}"));
    assert!(cluster.terminate(1, PATIENCE).expect("it ends").success(), "{}", cluster.log(1));
    assert!(cluster.log(1).matches("io=epoll").count() > before, "{}", cluster.log(1));
}

/// Runs a node that demands `io_uring`, and is expected to exit by itself at its start.
fn run(cluster: &Cluster, change: impl FnOnce(&mut Command)) -> Output {
    let mut command = cluster.command(1).expect("a command");
    command.arg("--io=uring");
    change(&mut command);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("it starts");
    let deadline = Deadline::after(PATIENCE);
    while child.try_wait().expect("a child").is_none() {
        if deadline.passed() {
            child.kill().expect("killed");
            panic!("it serves: {:?}", child.wait_with_output());
        }
        std::thread::sleep(POLL);
    }
    child.wait_with_output().expect("ended")
}

fn refused(output: &Output, words: &[&str]) {
    let said = output.stderr();
    assert_eq!(output.status.code(), Some(IO_URING), "{} {said}", output.status);
    let last = said.lines().last().unwrap_or_default();
    assert!(words.iter().all(|word| last.contains(word)), "not {words:?}: {said}");
    assert!(!said.contains("panicked") && !said.contains("backtrace"), "{said}");
    println!("{last}");
}

/// Where `io_uring` is forbidden, a server falls back to epoll, or with `io = uring` names
/// the remedy, whichever system call is denied and with whichever error. Clients work without it.
///
/// Reported in another system: `io_uring` is forbidden, or memory cannot be locked.
#[test]
fn a_machine_without_io_uring_is_told_so_and_clients_work_there() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::prepare(alone(Spec::default())).expect("directories");
    for (call, errno, words) in [
        (libc::SYS_io_uring_setup, libc::EPERM, ["seccomp", "kernel.io_uring_disabled=0"]),
        (libc::SYS_io_uring_setup, libc::ENOSYS, ["seccomp", "5.15"]),
        (libc::SYS_io_uring_setup, libc::ENOMEM, ["memory", "ulimit -l"]),
        (libc::SYS_io_uring_enter, libc::EPERM, ["seccomp", "io_uring_enter"]),
        (libc::SYS_io_uring_register, libc::EPERM, ["seccomp", "io_uring_register"]),
        (libc::SYS_io_uring_register, libc::EINVAL, ["io_uring", "5.15"]),
    ] {
        refused(&run(&cluster, |command| deny(command, call, errno)), &words);
        falls_back(&mut cluster, |command| deny(command, call, errno));
    }
    drop(cluster);

    let cluster = Cluster::start(alone(Spec::default())).expect("a cluster");
    let mut command = Command::new(binary("leasehold").expect("built"));
    command.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
    command.args(["lock", "k", "--ttl", "10s", "--", "true"]);
    for call in [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter] {
        deny(&mut command, call, libc::EPERM);
    }
    command.succeeds();
}

/// Wraps a command in a limit on locked memory that also applies to processes of the superuser.
fn limited(command: &Command, kib: u64) -> Command {
    let mut limited = Command::new("setpriv");
    limited.args(["--bounding-set=-ipc_lock", "--inh-caps=-ipc_lock", "sh", "-c"]);
    limited.arg(format!("ulimit -l {kib}; exec \"$0\" \"$@\""));
    limited.arg(command.get_program()).args(command.get_args()).stdin(Stdio::null());
    limited
}

/// If too little memory can be locked, the error says how much is needed, and the amount that
/// it names is sufficient.
///
/// Reported in another system: `io_uring` is forbidden, or memory cannot be locked.
#[test]
fn lockable_memory_is_refused_or_enough() {
    if !leasehold_harness::skip::installed(&["setpriv"]) {
        return;
    }
    // The limit counts the rings of all processes of this user.
    let _alone = process::alone();
    let mut cluster = Cluster::prepare(alone(Spec::default())).expect("directories");
    let small = |command: &mut Command| *command = limited(command, 64);
    refused(&run(&cluster, small), &["65536 bytes", "524288", "ulimit -l 512"]);
    falls_back(&mut cluster, small);
    let spec = Spec { shards: 8, ..alone(Spec::default()) }.flag("cores", 8);
    let cluster = Cluster::prepare(spec).expect("directories");
    let many = |command: &mut Command| *command = limited(command, 512);
    refused(&run(&cluster, many), &["524288 bytes", "1572864", "ulimit -l 1536"]);

    for (cores, kib) in [(1, 512), (8, 1_536)] {
        let spec = Spec { shards: cores, ..alone(Spec::default()) }.flag("cores", cores);
        let mut cluster = Cluster::prepare(spec.flag("io", "uring")).expect("directories");
        let command = limited(&cluster.command(1).expect("a command"), kib);
        cluster.spawn_as(1, command).expect("started");
        cluster.wait_ready(PATIENCE).expect("enough");
        let mut wires: Vec<_> =
            (0..200).map(|_| bare::connect(cluster.addresses(1).client)).collect();
        for wire in &mut wires {
            bare::open_lease(wire, TTL_MS);
        }
        println!("{cores} cores serve {} connections with {kib} KiB", wires.len());
    }
}

/// Signals without a meaning do not affect a server under load, which still stops in order
/// afterwards.
///
/// Reported in another system: a signal disturbs the runtime.
#[test]
fn signals_without_a_meaning_change_nothing() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(alone(Spec::default())).expect("a cluster");
    let mut wire = bare::connect(cluster.addresses(1).client);
    let mut lease = bare::open_lease(&mut wire, TTL_MS);
    let pid = cluster.pid(1);
    for round in 0..200 {
        for signal in [Signal::USR1, Signal::USR2, Signal::HUP, Signal::PIPE, Signal::WINCH] {
            cluster.signal(1, signal).expect("it lives");
        }
        let number = 1 + 3 * round;
        let grant = bare::grant(&mut wire, &lease, number, "k");
        bare::outcome(&mut wire, &lease.release(number + 2, "k", grant.token));
        lease.floor = number + 2;
    }
    assert_eq!((cluster.pid(1), cluster.newest_term()), (pid, 1), "another process or election");

    // A program that uses the client library. Rust programs ignore PIPE, and WINCH is ignored by
    // default.
    let store = leasehold_harness::store::Store::start(leasehold_check::history::Recorder::new());
    let settings = Settings {
        name: "signalled".into(),
        endpoints: cluster.endpoint_list(),
        key: "w".into(),
        ttl_ms: 5_000,
        store: store.as_ref().expect("a store").addr(),
        slow_road: store.as_ref().expect("a store").addr(),
    };
    let program = &process::tool("examples/demo").expect("built");
    let mut worker = Worker::start(program, &settings).expect("a worker");
    let held = |event: &Event| match event {
        Event::State { held, .. } => Some(*held),
        _ => None,
    };
    until("granted", || matches!(worker.event(PATIENCE), Ok(Event::Granted { .. })));
    for _ in 0..20 {
        worker.signal(Signal::PIPE).expect("it lives");
        worker.signal(Signal::WINCH).expect("it lives");
        assert!(worker.ask(&Order::Check, PATIENCE, held).expect("it answers"));
    }
    worker.finish(PATIENCE).expect("in order");
    let status = cluster.terminate(1, PATIENCE).expect("it ends");
    assert!(status.success(), "{status}: {}", cluster.log(1));
    bare::assert_no_panic(&cluster);
}
