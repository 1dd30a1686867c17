//! Whether the cluster accepts this node with its data directory.

use super::{Check, Finding};
use crate::config::Config;
use crate::identity::{DataDir, Inspected};
use crate::raft::peers::Verdict;

const MEMBERSHIP: Check = Check("membership");

const PAGE: &str = "docs/operate/upgrade.md#change-the-members";

/// `verdict` is that of the peers, if any has answered. Finds nothing before a cluster is founded.
pub(super) fn check(config: &Config, dir: &Inspected, verdict: Option<Verdict>) -> Option<Finding> {
    let (node, path) = (dir.node, config.process.data_dir.display());
    if dir.is_rolled_back && verdict != Some(Verdict::Removed) {
        let what =
            format!("{path} was rolled back: it lacks entries that node {node} acknowledged");
        return Some(MEMBERSHIP.failure(what, replace(config)));
    }
    let add = format!("run `leasehold member add {node} --peer {}`", config.peer_advertise());
    let unknown = format!("the peers' cluster does not know node {node}");
    Some(match verdict? {
        Verdict::NoCluster | Verdict::Untold => return None,
        Verdict::Member => MEMBERSHIP.ok(format_args!("node {node} is a member")),
        _ if config.cluster.rejoin && !dir.has_cluster && !config.process.join => MEMBERSHIP
            .warning(
                format_args!(
                    "{path} is empty, so the node rejoins under a new id, unless it was removed"
                ),
                "check that its volume is mounted",
            ),
        Verdict::Unknown | Verdict::OtherDisk if dir.has_cluster => MEMBERSHIP.failure(
            format_args!("there are several clusters: the peers have another one than {path}"),
            "check the mounts of all nodes before you empty any: docs/operate/troubleshoot.md#several-clusters",
        ),
        Verdict::Unknown if config.process.join => MEMBERSHIP
            .warning(unknown, format_args!("start the node, and {add} or `member replace`")),
        Verdict::Unknown => {
            MEMBERSHIP.failure(unknown, format_args!("set join = true, start the node, and {add}"))
        }
        Verdict::OtherDisk => MEMBERSHIP.failure(
            format_args!("{path} was wiped, or is not the data directory that node {node} had"),
            after_loss(config),
        ),
        Verdict::Removed => MEMBERSHIP
            .failure(format_args!("node {node} was removed from the cluster"), after_removal()),
    })
}

/// Returns why the node will grant nothing after its next start, unless other nodes wait to join it then.
pub fn other_peers(config: &Config) -> Option<String> {
    let dir = DataDir::check(config).ok()?;
    let peers = config.cluster.peers.keys().copied().collect();
    let is_own = |node| node == config.process.node_id;
    Some(dir.heritage.other_peers(dir.record.as_ref(), peers, is_own)?.to_string())
}

pub(super) fn check_peers(config: &Config) -> Option<Finding> {
    Some(MEMBERSHIP.warning("the node's data contradicts peers", other_peers(config)?))
}

/// Returns the remedy for a node whose data is missing.
pub(super) fn after_loss(config: &Config) -> String {
    let otherwise = match config.cluster.peers.len() {
        1 => "restore a backup: docs/operate/restore.md".to_owned(),
        _ => {
            format!("{}. If most nodes have lost theirs: docs/operate/restore.md", replace(config))
        }
    };
    format!("check data-dir and its mount. If the data is lost, {otherwise}")
}

/// Returns the remedy for a removed node.
pub(super) fn after_removal() -> String {
    let start = new_node("node add HOST");
    format!("stop it. To use this host again, {start}, and run `leasehold member add`: {PAGE}")
}

fn replace(config: &Config) -> String {
    if config.cluster.rejoin {
        return "empty data-dir, and start the node: it rejoins by itself".to_owned();
    }
    let (node, peer) = (config.process.node_id, config.peer_advertise());
    let start = new_node(&format!("node add HOST --replace {node}"));
    format!("{start}, and run `leasehold member replace {node} NEW_ID --peer {peer}`: {PAGE}")
}

fn new_node(command: &str) -> String {
    format!("start a node with a new id and an empty data directory (`leaseholdd {command}`)")
}

/// Reports why the running node waits. For an empty node, that may be part of an ordinary start.
pub(super) fn waits(reason: &str, has_cluster: bool) -> Finding {
    let level = if has_cluster { Check::failure } else { Check::warning };
    level(MEMBERSHIP, "the node runs, but has no working cluster", reason)
}
