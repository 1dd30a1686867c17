//! The other systems: how they are found and started, and their clients.
//!
//! Each is used in its fastest way, with its default settings and its data on the same disk. Clients
//! connect to the leader, as Leasehold's do. What differs from that is said where it is done.

pub(crate) mod etcd;
mod redis;
pub(crate) mod zookeeper;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use super::{Running, System};
use crate::storage::Disks;
use leasehold_harness::clock::Deadline;
use leasehold_harness::keys::Keys;
use leasehold_harness::ports;
use leasehold_harness::process::{POLL, Process};

/// Time limit for the start of a system.
const START_LIMIT: Duration = Duration::from_mins(1);

/// Returns a system's name, and its version as it says it itself, or why it cannot take part.
pub(super) fn version(system: System) -> Result<String, String> {
    let (name, program, argument) = match system {
        System::Etcd | System::EtcdLock => ("etcd", etcd::PROGRAM, "--version"),
        System::ZooKeeper => ("ZooKeeper", zookeeper::PROGRAM, "version"),
        _ => ("Redis", redis::PROGRAM, "--version"),
    };
    let path = find(program).ok_or_else(|| format!("{program} is not installed"))?;
    let output = Command::new(path).arg(argument).output().map_err(|error| error.to_string())?;
    // Such as `etcd Version: 3.4.23`, `… version 3.8.0, …` and `Redis server v=7.0.15 …`.
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut words = text.split([' ', ',', '=', '\n', '-']);
    let version = words.find(|word| word.starts_with(|first: char| first.is_ascii_digit()));
    let version = version.ok_or_else(|| format!("{program} does not say its version"))?;
    Ok(format!("{name} {version}"))
}

/// Starts a system. With keys, all its connections are encrypted, and clients show a certificate.
pub(super) fn start(
    system: System,
    disks: Option<&Disks>,
    keys: Option<&Keys>,
) -> io::Result<Box<dyn Running>> {
    match system {
        System::Etcd | System::EtcdLock => {
            Ok(Box::new(etcd::Etcd::start(system == System::EtcdLock, disks, keys)?))
        }
        System::ZooKeeper => zookeeper::start(keys),
        _ => redis::start(keys),
    }
}

/// Looks for a program in `PATH` and where Debian puts those that are not in it.
fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let places = std::env::split_paths(&path);
    let debian = ["/usr/sbin", "/usr/share/zookeeper/bin"].map(PathBuf::from);
    places.chain(debian).map(|place| place.join(program)).find(|path| path.is_file())
}

/// Returns the command that starts a program which `find` has found before.
pub(crate) fn command(program: &str) -> io::Result<Command> {
    let path = find(program).ok_or_else(|| io::Error::other(format!("{program} is gone")))?;
    Ok(Command::new(path))
}

/// Starts a node, with its output in a file of its directory.
fn spawn(mut command: Command, dir: &Path) -> io::Result<Process> {
    let log = std::fs::File::create(dir.join("output"))?;
    command.current_dir(dir).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    Process::spawn(command)
}

/// Returns the address of the node that leads, and the process ids of all nodes with its first.
fn leader_first(
    nodes: &[(SocketAddr, Process)],
    leads: impl Fn(SocketAddr) -> bool,
) -> io::Result<(SocketAddr, Vec<u32>)> {
    let leader = || nodes.iter().position(|(addr, _)| leads(*addr));
    wait_ready("a leader", || leader().is_some())?;
    let leader = leader().ok_or_else(|| io::Error::other("no node leads"))?;
    let mut pids: Vec<u32> = nodes.iter().map(|(_, process)| process.pid()).collect();
    pids.swap(0, leader);
    Ok((nodes[leader].0, pids))
}

/// Returns an address for encrypted connections beside each plain one, over which the node is only asked
/// for its state.
fn encrypted_addresses(
    plain: &[SocketAddr],
    taken: &mut Vec<u16>,
) -> io::Result<BTreeMap<SocketAddr, SocketAddr>> {
    plain.iter().map(|plain| Ok((*plain, ports::free(taken)?))).collect()
}

/// Waits until a system says that it is ready.
pub(crate) fn wait_ready(name: &str, ready: impl Fn() -> bool) -> io::Result<()> {
    let deadline = Deadline::after(START_LIMIT);
    while !ready() {
        if deadline.passed() {
            let text = format!("{name} was not ready within {START_LIMIT:?}");
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        }
        std::thread::sleep(POLL);
    }
    Ok(())
}
