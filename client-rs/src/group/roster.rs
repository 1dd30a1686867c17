//! Which workers count when the partitions are shared out.
//!
//! A dead worker keeps its key for a TTL. If every worker counted, one that crashes and restarts would
//! get a further share with each start. So a newcomer counts only after the workers before it have shown
//! that they are alive, by writing its token into the values of their keys. A dead worker writes nothing,
//! and so keeps its own successors out until it expires.
//!
//! Every worker computes the same roster from the same view.

use std::collections::BTreeSet;

use leasehold_protocol::ids::{LeaseId, Token};

use super::view::View;

/// Only this many of the youngest workers must answer, so that a join costs a large group few writes.
/// The last start of a crashing worker is among them.
const WITNESSES: usize = 8;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Roster {
    /// The workers that count, the oldest first.
    pub(super) counted: Vec<LeaseId>,
    /// The workers that a newcomer waits for, or may wait for once they count themselves.
    pub(super) awaited: BTreeSet<LeaseId>,
    /// The newcomers that none of their witnesses has answered. Perhaps no worker that counts is alive.
    pub(super) unanswered: BTreeSet<LeaseId>,
}

impl Roster {
    pub(super) fn of(view: &View) -> Self {
        // Whoever has a partition has counted before.
        let owners: BTreeSet<LeaseId> =
            view.lines.iter().flat_map(|line| line.holder.into_iter().chain(line.heir())).collect();
        let mut roster = Self::default();
        let mut counted: Vec<(Token, LeaseId)> = Vec::new();
        for (&token, &lease) in &view.workers {
            let is_silent = |witness| view.seen.get(witness).is_some_and(|seen| *seen < token);
            let witnesses = counted.iter().rev().take(WITNESSES);
            let mut silent = witnesses.clone().filter(|(witness, _)| is_silent(witness)).peekable();
            if silent.peek().is_none() || owners.contains(&lease) {
                counted.push((token, lease));
            } else {
                roster.awaited.extend(silent.map(|(_, witness)| *witness));
                roster.awaited.insert(lease);
                if witnesses.into_iter().all(|(witness, _)| is_silent(witness)) {
                    roster.unanswered.insert(lease);
                }
            }
        }
        roster.counted = counted.into_iter().map(|(_, lease)| lease).collect();
        roster
    }
}
