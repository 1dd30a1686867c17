//! The problems that the running nodes know of: sick nodes and links, differences, and vital zones.

use leasehold_protocol::health::{HealthReply, Problem};

use super::{Check, Finding};

const HEALTH: Check = Check("health");

/// Problems are only warnings here, because they keep no node from starting.
pub(super) fn check(health: &HealthReply) -> Vec<Finding> {
    let problems = health.problems.iter();
    let mut findings: Vec<_> = problems.map(|it| HEALTH.warning(&it.text, remedy(it))).collect();
    if health.problems.iter().all(|problem| !problem.degrades) {
        let noun = if health.may_fail == 1 { "node" } else { "nodes" };
        let what = format!("no node or link is sick; {} more {noun} may fail", health.may_fail);
        findings.insert(0, HEALTH.ok(what));
    }
    findings
}

fn remedy(problem: &Problem) -> &'static str {
    match problem.kind.as_str() {
        "hung_disk" => "repair the disk or replace the node, and restart no other node meanwhile",
        "slow_disk" => "find what else uses that disk, or use a faster one",
        "pauses" => "give that node more processor time, and remove its CPU limit",
        "broken_link" => {
            "check the firewalls, the MTU and both certificates, before you restart any node"
        }
        "zone_risk" => "keep a majority of working nodes outside each zone: docs/operate/zones.md",
        "wiped_node" | "revoked_node" | "refused_node" => "run `leaseholdd doctor` on that node",
        "lost_majority" => "see docs/operate/restore.md",
        Problem::QUARANTINE => "`leasehold status` shows how long it lasts",
        "slow_failover" => "raise the TTLs, or see docs/operate/tune.md#fast-failover",
        "incomplete_reload" => "read that node's log, and reload or restart it",
        _ if problem.is_difference() => "give all nodes the same files, and reload or restart them",
        _ => "check that network; `leasehold status --links` shows every link",
    }
}
