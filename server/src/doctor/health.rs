//! The problems that the running nodes know of: sick nodes and links, differences, and vital zones.

use leasehold_protocol::health::HealthReply;

use super::{Check, Finding};
use crate::health::remedy;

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
