//! Nodes with file systems of their own. Mounts are made in the mount namespace of the node's own
//! process, and end with it. Where mounting is not allowed, a test says so and is skipped.

use std::fs;
use std::process::{Command, Stdio};

use crate::cluster::Cluster;
use crate::skip;

/// Returns a node's command that first runs `mount`, a shell snippet in which `$0` is the node's
/// data directory and `"$@"` the node's command.
pub fn mounted(cluster: &Cluster, id: u64, mount: &str) -> Command {
    let node = cluster.command(id).expect("a command");
    let dir = cluster.data_dir(id);
    fs::create_dir_all(&dir).expect("a directory");
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", &format!("set -e; {mount}")]).arg(dir);
    command.arg(node.get_program()).args(node.get_args());
    command.stdin(Stdio::null());
    command
}

/// Returns whether mounting is allowed here; if not, says that the test is skipped.
pub fn may_mount() -> bool {
    if !skip::installed(&["unshare", "mount"]) {
        return false;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new("unshare");
    command.args(["--mount", "mount", "-t", "tmpfs", "none"]).arg(dir.path());
    let may = command.output().is_ok_and(|output| output.status.success());
    if !may {
        skip::skipped("mounting is not allowed here");
    }
    may
}
