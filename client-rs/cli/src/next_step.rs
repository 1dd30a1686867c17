//! What an operator does about the nodes that take no part. `status` prints it.
//!
//! Only nodes know of lost data and of a quarantine, so they give that advice themselves, in their problems.
//! Invariant: without a quorum, no step empties or replaces a node, because it may have the last copy of the data.

use leasehold::admin::MemberOperation;

use super::health::{Health, NodeState, OTHER_CLUSTER, Reported, Verdict, list};

const REPLACING: &str = "docs/operate/upgrade.md#replace-a-node";

/// Returns `None` if nothing is wrong, or if the nodes have named the step.
pub(super) fn of(verdict: &Verdict, reported: &Reported) -> Option<String> {
    let is_explained = reported.problems().iter().any(|problem| problem.kind == "lost_majority");
    // Such a node looks unreachable, but may have the data that counts.
    if reported.problems().iter().any(|problem| problem.kind == OTHER_CLUSTER) {
        return None;
    }
    // No other change can begin meanwhile.
    if let Some(step) = reported.change.and_then(|change| finish(change, verdict)) {
        return Some(step);
    }
    // A leader takes a moment to notice that its followers are gone.
    let has_quorum = verdict.health != Health::NoMajority && verdict.could_elect();
    if has_quorum { with_quorum(verdict) } else { (!is_explained).then(|| without_quorum(verdict)) }
}

/// Returns the step for a change of members that waits for the node that it adds.
fn finish(change: MemberOperation, verdict: &Verdict) -> Option<String> {
    let node = change.add;
    // The status lacks a node that has not joined yet.
    let takes_part =
        matches!(verdict.nodes.get(&node), Some(NodeState::Healthy | NodeState::NotVoting));
    let adds_one = node.0 != 0;
    (adds_one && !takes_part).then(|| {
        format!(
            "a change of members waits for node {node}; start it, or read its log. If it cannot join, run \
             `leasehold member abort`"
        )
    })
}

fn without_quorum(verdict: &Verdict) -> String {
    let missing = verdict.with(NodeState::Unreachable);
    if verdict.could_elect() {
        return "wait a few seconds for an election; if none succeeds, see \
                docs/operate/troubleshoot.md#cluster-states"
            .to_owned();
    }
    if missing.is_empty() {
        return "run `leaseholdd doctor` on each node, and empty none before you have read \
                docs/operate/restore.md"
            .to_owned();
    }
    format!(
        "check the machine and the network of {}: the cluster goes on when a majority is back. If too \
         few can come back, keep the data of the others, and follow docs/operate/restore.md",
        list(&missing)
    )
}

fn with_quorum(verdict: &Verdict) -> Option<String> {
    let lost = [NodeState::Wiped, NodeState::RolledBack].map(|state| verdict.with(state)).concat();
    if !lost.is_empty() {
        let lost = list(&lost);
        return Some(format!(
            "replace {lost}, unless it has `rejoin` and does so itself: {REPLACING}"
        ));
    }
    let missing = verdict.with(NodeState::Unreachable);
    (!missing.is_empty()).then(|| {
        let missing = list(&missing);
        format!(
            "start {missing} again. If the machine is gone for good, replace {missing}: {REPLACING}"
        )
    })
}
