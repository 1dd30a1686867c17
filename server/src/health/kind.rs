//! The kinds of problems that nodes report, each with what an operator can do about it.
//!
//! A problem is made from its kind, and a kind is declared with its remedy. So none can lack one.

use leasehold_protocol::health::Problem;
use leasehold_protocol::ids::NodeId;

macro_rules! kinds {
    ($($kind:ident = $name:expr, $remedy:expr;)*) => {
        /// See the module. Differences between nodes have names of their own (`agreement`).
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Kind { $($kind),* }

        /// Each kind's name and remedy, in the order of the variants.
        const KINDS: &[(&str, &str)] = &[$(($name, $remedy)),*];
    };
}

const CHECK_NETWORK: &str = "check that network; `leasehold status --links` shows every link";
const EXAMINE_NODE: &str = "run `leaseholdd doctor` on that node";

kinds! {
    HungDisk = "hung_disk", "repair the disk or replace the node, and restart no other node meanwhile";
    SlowDisk = "slow_disk", "find what else uses that disk, or use a faster one";
    Pauses = "pauses", "give that node more processor time, and remove its CPU limit";
    BrokenLink = "broken_link", "check the firewalls, the MTU and both certificates, before you restart any node";
    SlowLink = "slow_link", CHECK_NETWORK;
    SlowNetwork = "slow_network", CHECK_NETWORK;
    LossyLink = "lossy_link", CHECK_NETWORK;
    LossyNetwork = "lossy_network", CHECK_NETWORK;
    ZoneRisk = "zone_risk", "keep a majority of working nodes outside each zone: \
        docs/operate/storage.md#spread-a-cluster-over-zones";
    WipedNode = "wiped_node", EXAMINE_NODE;
    RevokedNode = "revoked_node", EXAMINE_NODE;
    RefusedNode = "refused_node", EXAMINE_NODE;
    LostMajority = "lost_majority", "empty no node before you have read docs/operate/restore.md";
    Quarantine = Problem::QUARANTINE, "take the step that it names, if any; `leasehold status` shows how long the wait lasts";
    RecoveryRisk = "recovery_risk", "take the step or correct the setting that the warning names; if a write has failed, make the keep-dir writable";
    SlowFailover = "slow_failover", "raise the TTLs, or see docs/operate/tune.md#fast-failover";
    IncompleteReload = "incomplete_reload", "read that node's log, and reload or restart it";
    OldRules = Problem::OLD_RULES, "upgrade every node, and remove rollback-to: docs/operate/upgrade.md";
    Unconfirmed = Problem::UNCONFIRMED, "ask again in a few seconds";
}

impl Kind {
    /// Returns a problem that makes the cluster unhealthy.
    pub(super) fn problem(self, nodes: &[NodeId], text: String) -> Problem {
        let (name, _) = KINDS[self as usize];
        Problem { kind: name.to_owned(), nodes: nodes.to_vec(), degrades: true, text }
    }

    /// Returns one that does not.
    pub(super) fn warning(self, nodes: &[NodeId], text: String) -> Problem {
        Problem { degrades: false, ..self.problem(nodes, text) }
    }
}

/// Returns what to do about a problem, which a node of another release may have reported.
pub fn remedy(problem: &Problem) -> &'static str {
    if problem.is_difference() {
        return "give all nodes the same files, and reload or restart them";
    }
    let known = KINDS.iter().find(|(name, _)| *name == problem.kind);
    let unknown = "see docs/operate/troubleshoot.md#problems of that node's release";
    known.map_or(unknown, |(_, remedy)| remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_follows_the_kind() {
        let risk = Kind::RecoveryRisk.warning(&[], "has other peers than the members".to_owned());
        assert_eq!(risk.kind, "recovery_risk");
        assert!(remedy(&risk).contains("correct the setting"));
        let of_later_release = Problem { kind: "new".to_owned(), ..risk };
        assert!(remedy(&of_later_release).contains("troubleshoot.md"));
    }
}
