//! Every long-running program works, and obeys TERM, when its diagnostics cannot be written.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::process::{Command, ExitStatus, Stdio};

use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::ports;
use leasehold_harness::process::{POLL, Process, binary};
use rustix::io::ioctl_fionbio;
use rustix::process::{Pid, Signal, kill_process};

/// A cluster, and an output that takes nothing.
struct Rig {
    cluster: Cluster,
    broken: OwnedFd,
    is_pipe: bool,
}

impl Rig {
    fn broken(&self) -> OwnedFd {
        self.broken.try_clone().expect("a descriptor")
    }

    /// Returns a command whose results go to the file `out`.
    fn command(&self, program: &str, arguments: &str) -> Command {
        let mut command = Command::new(binary(program).expect("built"));
        command.args(arguments.split(' ')).current_dir(self.cluster.path());
        command.env("LEASEHOLD_ENDPOINTS", self.cluster.endpoint_list()).stdin(Stdio::piped());
        command.stdout(File::create(self.cluster.path().join("out")).expect("created"));
        command.stderr(self.broken());
        command
    }

    fn start(&self, program: &str, arguments: &str) -> Process {
        Process::spawn(self.command(program, arguments)).expect("it starts")
    }

    fn script(&self, arguments: &str, script: &str) -> Process {
        let mut command = self.command("leasehold", arguments);
        command.args(["--", "sh", "-c", &format!("exec 2>&-; {script}")]);
        Process::spawn(command).expect("it starts")
    }

    fn until_printed(&self, text: &str) {
        let out = self.cluster.path().join("out");
        until(text, || fs::read_to_string(&out).expect("readable").contains(text));
    }

    fn until_listed(&self, key: &str) {
        let mut list = self.cluster.command_line().expect("built");
        list.arg("ls");
        until(key, || {
            String::from_utf8_lossy(&list.output().expect("it runs").stdout).contains(key)
        });
    }
}

fn until(what: &str, mut done: impl FnMut() -> bool) {
    let deadline = Deadline::after(PATIENCE);
    while !done() {
        assert!(!deadline.passed(), "never came: {what}");
        std::thread::sleep(POLL);
    }
}

fn terminate(mut process: Process) -> ExitStatus {
    assert_eq!(process.try_wait().expect("a child"), None, "it still runs");
    kill_process(Pid::from_child(process.child()), Signal::TERM).expect("it runs");
    process.wait(PATIENCE).expect("it obeys TERM")
}

fn exit_code(mut process: Process) -> Option<i32> {
    process.wait(PATIENCE).expect("it ends").code()
}

fn node(rig: &mut Rig) {
    let start = |rig: &Rig| {
        let mut command = rig.cluster.command(1).expect("built");
        command.stdout(rig.broken()).stderr(rig.broken());
        Process::spawn(command).expect("it starts")
    };
    let refused = rig.cluster.command(1).expect("built").output().expect("it runs").status;
    assert_eq!(exit_code(start(rig)), refused.code(), "the directory is in use");
    rig.cluster.kill(1).expect("it runs");
    let node = start(rig);
    until("a lock", || exit_code(rig.script("lock k", "true")) == Some(0));
    assert!(terminate(node).success());
}

fn dev(rig: &mut Rig) {
    let dev = rig.start("leaseholdd", "dev --nodes 1 --port 0 --dir dev");
    rig.until_printed("LEASEHOLD_ENDPOINTS");
    assert!(terminate(dev).success());
}

fn gateway(rig: &mut Rig) {
    let address = ports::free(&mut Vec::new()).expect("a port");
    let start = || rig.start("leasehold-grpc", &format!("--listen={address}"));
    let gateway = start();
    until("it listens", || TcpStream::connect(address).is_ok());
    let mut caller = TcpStream::connect(address).expect("it listens");
    caller.set_read_timeout(Some(PATIENCE)).expect("set");
    caller.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").expect("written");
    caller.read_exact(&mut [0]).expect("it answers");
    drop(caller);
    assert_eq!(exit_code(start()), Some(1), "the port is in use");
    assert!(terminate(gateway).success());
}

fn group(rig: &mut Rig) {
    let fails_once = "mkdir failed && exit 1; echo restarted; exec sleep 600";
    let worker = rig.script("group run g --partitions 1 --ttl 60s", fails_once);
    rig.until_printed("restarted");
    assert!(terminate(worker).success());
}

fn lock(rig: &mut Rig) {
    let holder = rig.script("lock k --ttl 60s --json", "echo working; exec sleep 600");
    rig.until_printed("working");
    assert_eq!(exit_code(rig.script("lock k --try", "true")), Some(120));
    assert_eq!(terminate(holder).code(), Some(143));
}

fn guard(rig: &mut Rig) {
    assert_eq!(exit_code(rig.start("leasehold", "guard -- ./missing")), Some(127));
    let guard = rig.script("guard", "echo working; exec sleep 600");
    rig.until_printed("working");
    assert_eq!(terminate(guard).code(), Some(143));
}

fn elect(rig: &mut Rig) {
    let mut command = rig.command("leasehold", "elect election v --ttl 60s");
    // A leader resigns if a full disk refuses its token.
    if rig.is_pipe {
        command.stdout(rig.broken());
    }
    let leader = Process::spawn(command).expect("it starts");
    rig.until_listed("election");
    let mut refused = rig.command("leasehold", "elect election v --try --json");
    refused.stdout(rig.broken());
    assert_eq!(exit_code(Process::spawn(refused).expect("it starts")), Some(120));
    assert!(terminate(leader).success());
}

fn followers(rig: &mut Rig) {
    for (arguments, text) in [("watch k --from state", "state"), ("observe k", "vacant")] {
        let follower = rig.start("leasehold", arguments);
        rig.until_printed(text);
        terminate(follower);
    }
    assert_eq!(exit_code(rig.start("leasehold", "watch k --from nowhere")), Some(2));
}

fn pipe(rig: &mut Rig) {
    let mut pipe = rig.start("leasehold", "pipe");
    let input = pipe.child().stdin.as_mut().expect("piped");
    writeln!(input, "nonsense\n{}", serde_json::json!({"id": 1, "op": "acquire", "key": "k"}))
        .expect("written");
    rig.until_printed("token");
    assert_eq!(terminate(pipe).code(), Some(143));
}

fn check_all(broken: OwnedFd, is_pipe: bool) {
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a node");
    let mut rig = Rig { cluster, broken, is_pipe };
    for program in [group, followers, lock, guard, elect, pipe, gateway, dev, node] {
        program(&mut rig);
    }
}

#[test]
#[ignore = "slow"]
fn slow_a_full_pipe_costs_only_messages() {
    let (_reader, mut writer) = io::pipe().unwrap();
    ioctl_fionbio(&writer, true).unwrap();
    while writer.write(&[0; 4096]).is_ok() {}
    ioctl_fionbio(&writer, false).unwrap();
    check_all(writer.into(), true);
}

#[test]
#[ignore = "slow"]
fn slow_a_closed_pipe_costs_only_messages() {
    let (_, writer) = io::pipe().unwrap();
    check_all(writer.into(), true);
}

#[test]
#[ignore = "slow"]
fn slow_a_full_disk_costs_only_messages() {
    check_all(File::options().write(true).open("/dev/full").unwrap().into(), false);
}
