//! The operator's part, through the command line: replaces members, makes backups, moves leaders.

use std::fs::{self, File};
use std::io;
use std::process::Stdio;
use std::time::Duration;

use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE};
use leasehold_harness::process::{POLL, Process};

/// Longest time that a command takes on a busy machine.
const LIMIT: Duration = Duration::from_mins(2);
/// Time that clients of a removed node get to notice the removal.
const FAREWELL: Duration = Duration::from_secs(2);

/// Replaces a member by a new node.
pub(crate) fn replace(cluster: &mut Cluster, old: u64) -> io::Result<()> {
    let new = cluster.add_joining()?;
    cluster.spawn(new)?;
    wait_for(cluster, new, "waiting for admission")?;
    let (peer, from, to) =
        (cluster.addresses(new).peer.to_string(), old.to_string(), new.to_string());
    run(cluster, &["member", "replace", &from, &to, "--peer", &peer])?;
    wait_for(cluster, old, "removed from the cluster")?;
    std::thread::sleep(FAREWELL);
    cluster.terminate(old, PATIENCE)?;
    cluster.forget(old);
    Ok(())
}

/// Makes a backup and checks it.
pub(crate) fn back_up(cluster: &Cluster) -> io::Result<()> {
    let file = cluster.path().join("backup");
    let name = file.to_str().expect("a temporary path is text");
    run(cluster, &["backup", "create", name])?;
    run(cluster, &["backup", "verify", name])?;
    fs::remove_file(file)
}

pub(crate) fn move_leader(cluster: &Cluster) -> io::Result<()> {
    run(cluster, &["transfer-leader"])
}

fn run(cluster: &Cluster, args: &[&str]) -> io::Result<()> {
    let path = cluster.path().join("operator.log");
    let output = File::create(&path)?;
    let mut command = cluster.command_line()?;
    command.args(args).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
    let status = Process::spawn(command)?.wait(LIMIT)?;
    if status.success() {
        return Ok(());
    }
    let output = fs::read_to_string(path)?;
    Err(io::Error::other(format!("leasehold {}: {status}: {}", args.join(" "), output.trim())))
}

/// Waits until a node reports this reason for not being ready.
fn wait_for(cluster: &Cluster, id: u64, reason: &str) -> io::Result<()> {
    let deadline = Deadline::after(PATIENCE);
    while !matches!(cluster.admin(id, "/readyz"), Ok((503, text)) if text.contains(reason)) {
        if deadline.passed() {
            return Err(io::Error::other(format!("node {id}: no {reason:?} within {PATIENCE:?}")));
        }
        std::thread::sleep(POLL);
    }
    Ok(())
}
