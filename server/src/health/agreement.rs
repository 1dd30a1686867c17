//! Compares what the nodes run with, and names those that differ from the rest.
//!
//! A rolling restart changes settings one node at a time, so a difference is only a warning, unless it
//! lets a client in at one node that another node refuses.
//!
//! Of two files, the newer has the later modification time, and a flag dates from the node's start. Revocation
//! lists and policies are compared by number. A problem names the nodes on the smaller side.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::health::Problem;
use leasehold_protocol::ids::NodeId;

use super::kind::Kind;
use super::reports::REPORT_AGE_MS_MAX;
use super::series::millis;
use crate::admin::{ActiveSettings, RISK, SLOW_FAILOVER, Setting};
use crate::env::MonoTime;

/// Time for which a difference is only a warning, because a change may still be on its way.
const SETTLE: Duration = Duration::from_secs(3);

/// The settings of this node and of the peers that it reaches.
#[derive(Default)]
pub(super) struct Agreement {
    nodes: BTreeMap<NodeId, (MonoTime, Arc<ActiveSettings>)>,
    /// Since when the nodes have differed in whom they admit.
    access_differs_since: Option<MonoTime>,
}

/// The nodes that have the same value of one setting.
struct Side<'a> {
    nodes: Vec<NodeId>,
    /// The setting of the node that has had this value longest, because copying a file again does not
    /// make its contents newer.
    setting: &'a Setting,
}

impl Agreement {
    pub(super) fn learn(&mut self, node: NodeId, settings: Arc<ActiveSettings>, now: MonoTime) {
        self.nodes.insert(node, (now, settings));
    }

    /// Returns when each node has last told its settings.
    pub(super) fn heard(&self) -> BTreeMap<NodeId, MonoTime> {
        self.nodes.iter().map(|(node, (at, _))| (*node, *at)).collect()
    }

    /// Returns the differences, and the changes that reloads could not apply.
    pub(super) fn problems(&mut self, now: MonoTime) -> Vec<Problem> {
        self.nodes.retain(|_, (at, _)| millis(now.since(*at)) < REPORT_AGE_MS_MAX);
        let mut problems: Vec<_> = self.sides().into_values().flat_map(differences).collect();
        let access_differs = problems.iter().any(|problem| problem.degrades);
        self.access_differs_since =
            self.access_differs_since.or(Some(now)).filter(|_| access_differs);
        if self.access_differs_since.is_some_and(|since| now.since(since) < SETTLE) {
            for problem in &mut problems {
                problem.degrades = false;
            }
        }
        problems.extend(self.nodes.iter().filter_map(|(node, (_, it))| unapplied(*node, it)));
        for (node, (_, settings)) in &self.nodes {
            problems.extend(settings.shared.iter().filter_map(|it| warning(*node, it)));
        }
        problems
    }

    /// Returns the sides of each setting, by its name.
    fn sides(&self) -> BTreeMap<&str, Vec<Side<'_>>> {
        let mut all = BTreeMap::<_, Vec<Side<'_>>>::new();
        for (node, (_, settings)) in &self.nodes {
            for setting in &settings.shared {
                let sides = all.entry(setting.name.as_str()).or_default();
                match sides.iter_mut().find(|side| side.setting.digest == setting.digest) {
                    Some(side) => side.join(*node, setting),
                    None => sides.push(Side { nodes: vec![*node], setting }),
                }
            }
        }
        all
    }
}

impl<'a> Side<'a> {
    fn join(&mut self, node: NodeId, setting: &'a Setting) {
        self.nodes.push(node);
        self.setting = std::cmp::min_by_key(self.setting, setting, |it| it.version);
    }

    /// As in `nodes 1, 2 (edition 7)`.
    fn describe(&self) -> String {
        let noun = if self.nodes.len() == 1 { "node" } else { "nodes" };
        let ids: Vec<_> = self.nodes.iter().map(NodeId::to_string).collect();
        match self.setting.shown.as_str() {
            "" => format!("{noun} {}", ids.join(", ")),
            shown => format!("{noun} {} ({shown})", ids.join(", ")),
        }
    }
}

/// Compares each side with the largest one, or with the newest of the largest.
fn differences(mut sides: Vec<Side<'_>>) -> Vec<Problem> {
    sides.sort_by_key(|side| (side.nodes.len(), side.setting.version));
    let Some(most) = sides.pop() else { return Vec::new() };
    let difference = |side: Side<'_>| {
        let (odd, rest, name) = (side.describe(), most.describe(), &side.setting.name);
        let (relation, how) = match side.setting.version.cmp(&most.setting.version) {
            std::cmp::Ordering::Less => ("older", format!("older on {odd}, newer on {rest}")),
            std::cmp::Ordering::Greater => ("newer", format!("newer on {odd}, older on {rest}")),
            std::cmp::Ordering::Equal => ("different", format!("{odd} against {rest}")),
        };
        Problem {
            kind: format!("{relation}_{}", name.replace('-', "_")),
            degrades: side.setting.guards_access || most.setting.guards_access,
            text: format!("the nodes differ in {name}: {how}"),
            nodes: side.nodes,
        }
    };
    sides.into_iter().map(difference).collect()
}

/// Returns a node's own warning, if that is what the setting carries.
fn warning(node: NodeId, setting: &Setting) -> Option<Problem> {
    let kind = match setting.name.as_str() {
        RISK => Kind::RecoveryRisk,
        SLOW_FAILOVER => Kind::SlowFailover,
        _ => return None,
    };
    let text = format!("node {node} {}", setting.shown);
    Some(kind.warning(&[node], text))
}

fn unapplied(node: NodeId, settings: &ActiveSettings) -> Option<Problem> {
    let changes = Some(&settings.unapplied).filter(|changes| !changes.is_empty())?.join("; ");
    let text = format!("the last reload of node {node} was incomplete: {changes}");
    Some(Kind::IncompleteReload.warning(&[node], text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node has a digest and a time of `tls-crl`. The digest 0 revokes nothing.
    fn compare(agreement: &mut Agreement, nodes: &[(u64, u64)], now: MonoTime) -> Vec<Problem> {
        for (node, &(digest, time)) in (1..).zip(nodes) {
            let (name, shown) = ("tls-crl".to_owned(), String::new());
            let setting =
                Setting { name, digest, version: (0, time), shown, guards_access: digest > 0 };
            let settings = ActiveSettings { shared: vec![setting], unapplied: Vec::new() };
            agreement.learn(NodeId(node), Arc::new(settings), now);
        }
        agreement.problems(now)
    }

    #[test]
    fn the_smaller_side_is_named_with_its_age() {
        let named = |nodes: &[(u64, u64)]| {
            let problems = compare(&mut Agreement::default(), nodes, MonoTime(0));
            assert!(problems.iter().all(Problem::is_difference));
            let named = problems.iter().map(|it| format!("{} {}", it.kind, it.nodes[0]));
            named.collect::<Vec<_>>().join(", ")
        };
        assert_eq!(named(&[(7, 1), (7, 2), (7, 3)]), "");
        assert_eq!(named(&[(7, 5), (7, 6), (8, 1)]), "older_tls_crl 3");
        assert_eq!(named(&[(8, 5), (7, 1), (7, 9)]), "newer_tls_crl 1");
        assert_eq!(named(&[(7, 1), (8, 1), (7, 1)]), "different_tls_crl 2");
        assert_eq!(named(&[(7, 2), (8, 3), (9, 1)]), "older_tls_crl 3, older_tls_crl 1");
    }

    #[test]
    fn a_difference_degrades_once_it_has_lasted_and_ends_with_its_node() {
        let (mut agreement, nodes) = (Agreement::default(), [(7, 5), (7, 5), (0, 0)]);
        let after = |times| MonoTime(0).after(SETTLE * times);
        assert!(!compare(&mut agreement, &nodes, after(0))[0].degrades);
        assert!(compare(&mut agreement, &nodes, after(1))[0].degrades);
        assert_eq!(compare(&mut agreement, &nodes[..2], after(2)), []);
        assert!(!compare(&mut agreement, &nodes, after(3))[0].degrades);
    }
}
