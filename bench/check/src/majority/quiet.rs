//! Finds the times in which the condition of G10 held for a client, and since when nothing had
//! disturbed it.
//!
//! Doubtful times do not count: while the voters that form a majority are also partly connected to
//! others, while the client does not run, and for a while after a period without a majority or
//! after faults so closely spaced that the service could not recover in between.

use std::collections::BTreeSet;

use super::{Allowance, to_ns};
use crate::history::{FaultKind, History, Host, Reach};

/// Faults recorded within this time count as one, because a harness cuts links one after the other.
const ONE_FAULT_NS: u64 = 50_000_000;

/// A time in which the service must work for a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quiet {
    /// Start of the time allowed after a fault.
    pub(super) from_ns: u64,
    pub(super) until_ns: u64,
    /// Some voter did not run, or was cut off from the others or from the client.
    pub(super) reduced: bool,
    /// TTL of the client's sessions.
    pub(super) ttl_ms: u32,
}

/// Everything that a client depends on. Any change of it may cost a failover.
#[derive(Clone, Debug, PartialEq, Eq)]
struct View {
    voters: BTreeSet<u64>,
    down: BTreeSet<u64>,
    /// Cuts between voters, and between the client and voters.
    cuts: BTreeSet<(Host, Host)>,
    reduced: bool,
    ttl_ms: u32,
}

impl View {
    /// `None` unless a majority can communicate and the client can reach one of its members.
    fn of(reach: &Reach, client: u32) -> Option<Self> {
        let follower = reach.clients.iter().find(|follower| follower.client == client)?;
        let voters: BTreeSet<u64> = reach.voters.iter().copied().collect();
        let down: BTreeSet<u64> = reach.down.iter().copied().collect();
        let concerns = |host: &Host| match host {
            Host::Node(node) => voters.contains(node),
            Host::Client(other) => *other == client,
        };
        let cuts = reach.cuts.iter().filter(|(from, to)| concerns(from) && concerns(to));
        let cuts: BTreeSet<_> = cuts.copied().collect();
        let talk = |one, other| !cuts.contains(&(one, other)) && !cuts.contains(&(other, one));
        let majority = majority(&voters, &down, |a, b| talk(Host::Node(a), Host::Node(b)))?;
        let reached = majority.iter().any(|node| talk(Host::Client(client), Host::Node(*node)));
        let silent =
            |node: &u64| !majority.contains(node) || !talk(Host::Client(client), Host::Node(*node));
        let reduced = voters.iter().any(silent);
        reached.then_some(Self { voters, down, cuts, reduced, ttl_ms: follower.ttl_ms })
    }

    /// The time in which this view did not change; `None` if that is no time at all.
    fn quiet(&self, from_ns: u64, until_ns: u64) -> Option<Quiet> {
        let Self { reduced, ttl_ms, .. } = *self;
        (from_ns < until_ns).then_some(Quiet { from_ns, until_ns, reduced, ttl_ms })
    }
}

/// The majority whose members can all reach each other, provided that no other voter can reach only
/// some of them.
fn majority(
    voters: &BTreeSet<u64>,
    down: &BTreeSet<u64>,
    talk: impl Fn(u64, u64) -> bool,
) -> Option<BTreeSet<u64>> {
    let up: BTreeSet<u64> = voters.difference(down).copied().collect();
    let group_of = |node: u64| -> BTreeSet<u64> {
        up.iter().copied().filter(|other| *other == node || talk(node, *other)).collect()
    };
    up.iter().find_map(|first| {
        let group = group_of(*first);
        let closed = group.iter().all(|node| group_of(*node) == group);
        (2 * group.len() > voters.len() && closed).then_some(group)
    })
}

/// The quiet times of a client, in order.
pub(super) fn times(history: &History, client: u32, allowance: &Allowance) -> Vec<Quiet> {
    let reaches = history.reaches().map(|reach| (reach.at_ns, Some(reach)));
    // Another client's death disturbs nobody: its keys are passed on when its lease is over.
    let faults = history.faults().filter(|fault| fault.kind != FaultKind::ClientKilled);
    let faults = faults.map(|fault| (fault.at_ns, None));
    let mut changes: Vec<(u64, Option<&Reach>)> = reaches.chain(faults).collect();
    changes.sort_by_key(|(at_ns, _)| *at_ns);
    let mut times = Vec::new();
    let mut view: Option<View> = None;
    // Before the first record nothing had been disturbed.
    let (mut from_ns, mut last_ns, mut pause_ns) = (0, None, 0);
    for (at_ns, reach) in changes {
        let next = match reach {
            Some(reach) => View::of(reach, client),
            None => view.clone(),
        };
        if reach.is_some() && next == view {
            continue;
        }
        times.extend(view.as_ref().and_then(|view| view.quiet(from_ns, at_ns)));
        if last_ns.replace(at_ns).is_some_and(|last_ns| at_ns > last_ns + ONE_FAULT_NS) {
            let settled = view.is_some() && at_ns >= from_ns + to_ns(allowance.failover_ms);
            pause_ns = if settled { 0 } else { to_ns(allowance.recovery_ms) };
        }
        from_ns = at_ns + pause_ns;
        view = next;
    }
    times.extend(view.and_then(|view| view.quiet(from_ns, u64::MAX)));
    times
}
