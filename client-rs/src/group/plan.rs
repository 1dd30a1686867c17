//! The balancing. It has no coordinator: every worker computes the same plan from what it sees, and
//! carries out its own part.
//!
//! A worker *claims* a partition by joining its queue. The owner sees that, stops its work and
//! releases, which grants the partition to the claimant in the same step.
//!
//! A claim counts as done as soon as it is visible. Carrying out a part of a plan leaves the rest of
//! it as it was, so workers need not see each other's claims in time. After a change of the members,
//! two may claim one partition; then the later one gets it, and the other plans again.
//!
//! What a worker got last, it gives up first. So the partitions of a worker that has left go to the next
//! one that joins, which in a rolling restart is its own next start.
//!
//! A wrong plan can cost a move, but never exclusion. A coordinator's failover would delay every move.

use std::collections::BTreeMap;

use leasehold_protocol::ids::LeaseId;

use super::view::View;

/// A worker as it knows itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Me {
    pub(super) lease: LeaseId,
    /// False while it leaves, or has to join again.
    pub(super) is_member: bool,
}

/// Returns the fewest moves after which all shares differ by at most one: each partition with its
/// new owner. `workers` are those that count, the oldest first.
pub(super) fn moves(view: &View, workers: &[LeaseId]) -> Vec<(u32, LeaseId)> {
    let mut shares: BTreeMap<LeaseId, Vec<u32>> =
        workers.iter().map(|worker| (*worker, Vec::new())).collect();
    if shares.is_empty() {
        return Vec::new();
    }
    let mut spare = Vec::new();
    for (number, line) in (0..).zip(&view.lines) {
        line.heir().and_then(|heir| shares.get_mut(&heir)).unwrap_or(&mut spare).push(number);
    }
    let (least, larger) = (view.lines.len() / shares.len(), view.lines.len() % shares.len());
    let recency = |number: &u32| view.lines[*number as usize].recency();
    for share in shares.values_mut() {
        share.sort_by_key(recency);
    }
    // The larger shares stay with those who have had one longest, and otherwise go to the oldest. Workers of all
    // releases must agree on the latter: if each left a partition to the other, nobody would claim it.
    let mut ranked = workers.to_vec();
    ranked.sort_by_key(|worker| {
        let larger_since = shares[worker].get(least).map(recency);
        (larger_since.is_none(), larger_since)
    });
    let mut wanted = Vec::new();
    for (rank, worker) in ranked.into_iter().enumerate() {
        let (share, due) = (&shares[&worker], least + usize::from(rank < larger));
        spare.extend(share.iter().skip(due));
        wanted.extend(std::iter::repeat_n(worker, due.saturating_sub(share.len())));
    }
    spare.sort_unstable();
    wanted.sort_unstable();
    spare.into_iter().zip(wanted).collect()
}

/// Returns the partitions that this worker must claim. `wanted` are those that it has claimed and not
/// given up: until the view shows them all, it is too old to plan with.
pub(super) fn claims(
    view: &View,
    workers: &[LeaseId],
    me: Me,
    mut wanted: impl Iterator<Item = u32>,
) -> Vec<u32> {
    let is_shown = |number: u32| view.lines[number as usize].has(me.lease);
    if !me.is_member || !wanted.all(is_shown) {
        return Vec::new();
    }
    let own = moves(view, workers).into_iter().filter(|(_, heir)| *heir == me.lease);
    own.map(|(number, _)| number).filter(|number| !is_shown(*number)).collect()
}

/// Returns whether this worker must give up a partition that it has claimed.
pub(super) fn must_yield(view: &View, me: Me, number: u32) -> bool {
    let line = &view.lines[number as usize];
    if me.is_member {
        line.has(me.lease) && line.heir() != Some(me.lease)
    } else {
        // It works on until the successor is ready, if there will be one.
        let is_alone = view.workers.values().all(|worker| *worker == me.lease);
        line.holder != Some(me.lease) || !line.waiters.is_empty() || is_alone
    }
}
