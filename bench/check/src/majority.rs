//! G10, *follows the majority*: while a majority of the voters can communicate and a client can
//! reach one of them, the client's calls are answered within the failover objective, its waiters
//! learn of their grants within a second, and no hold with a TTL of 1 s or more is lost for lack of
//! a renewal.
//!
//! The harness records who could reach whom (`history::Reach`, and every `Fault`), which shows when
//! the condition held. `Allowance` states how much longer than the objective a machine may take.
//! Time counts from the call or from the last fault, whichever is later. The moment of a grant is
//! taken from the nodes' logs or, without them, from the answer to the release that passed the key
//! on.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_protocol::error::{ErrorClass, ErrorCode};

use self::quiet::Quiet;
use super::log::logs;
use super::{Needs, Report};
use crate::clock::to_ms;
use crate::history::{Change, History, Op, OpKind, Outcome};

mod quiet;

/// Holds with a shorter TTL may be lost in a failover.
const TTL_MS_MIN: u32 = 1_000;

/// The time limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// From a call or a fault to the answer. The objective is 500 ms.
    pub failover_ms: u32,
    /// From a grant or a fault until the waiter learns of the grant. The promise is one second.
    pub told_ms: u32,
    /// Recovery time after a period without a majority or with closely spaced faults. Nothing is
    /// expected during it.
    pub recovery_ms: u32,
}

impl Allowance {
    /// For virtual time, where only the system itself takes time.
    pub const VIRTUAL: Self = Self { failover_ms: 1_000, told_ms: 1_500, recovery_ms: 5_000 };
    /// For real machines, which also do other work.
    pub const REAL: Self = Self { failover_ms: 2_500, told_ms: 3_000, recovery_ms: 10_000 };
}

impl Default for Allowance {
    fn default() -> Self {
        Self::REAL
    }
}

/// Judges a history.
pub fn check(history: &History, needs: &Needs) -> Report {
    let mut report = Report::new("G10 majority");
    let followers = history.reaches().flat_map(|reach| &reach.clients);
    let clients: BTreeSet<u32> = followers.map(|follower| follower.client).collect();
    let times =
        clients.into_iter().map(|client| (client, quiet::times(history, client, &needs.allowance)));
    let allowance = needs.allowance;
    let mut judge = Judge { times: times.collect(), allowance, seen: Seen::default() };
    let grants = Grants::collect(history);
    for op in history.ops() {
        judge.call(op, &mut report);
        judge.waiter(op, &grants, &mut report);
    }
    judge.losses(history, &mut report);
    judge.count_holds(history);
    let Seen { calls, waits, holds, reduced } = judge.seen;
    report.cover("calls", calls, needs.followed_calls);
    report.cover("waits", waits, needs.followed_waits);
    report.cover("holds", holds, needs.followed_holds);
    // The subset of these in which some voter was dead, frozen or cut off from the others or from
    // the client.
    report.cover("reduced", reduced, needs.followed_reduced);
    report
}

/// Counts of what was judged.
#[derive(Default)]
struct Seen {
    calls: u64,
    waits: u64,
    holds: u64,
    reduced: u64,
}

struct Judge {
    /// Quiet times of each client that must follow the majority.
    times: BTreeMap<u32, Vec<Quiet>>,
    allowance: Allowance,
    seen: Seen,
}

impl Judge {
    fn times(&self, client: u32) -> &[Quiet] {
        self.times.get(&client).map(Vec::as_slice).unwrap_or_default()
    }

    /// The longest time for which something stayed overdue within one quiet time; and the quiet
    /// time in which it arrived, if any.
    fn waited(&self, client: u32, (due_ns, came_ns): (u64, u64)) -> (u64, Option<Quiet>) {
        let within =
            |quiet: &Quiet| came_ns.min(quiet.until_ns).saturating_sub(due_ns.max(quiet.from_ns));
        let times = self.times(client);
        let longest = times.iter().map(within).max().unwrap_or(0);
        let came_in = |quiet: &&Quiet| (quiet.from_ns..quiet.until_ns).contains(&came_ns);
        (longest, times.iter().find(came_in).copied())
    }

    /// Calls that do not wait for other clients are answered in time, and no call fails because the
    /// cluster could not be reached.
    fn call(&mut self, op: &Op, report: &mut Report) {
        let Some(return_ns) = op.return_ns else { return };
        let waits = matches!(op.kind, OpKind::Acquire { wait_ms } if wait_ms > 0);
        let (waited_ns, came_in) = self.waited(op.client, (op.invoke_ns, return_ns));
        let limit_ns = to_ns(self.allowance.failover_ms);
        if !waits {
            self.seen.calls += u64::from(came_in.is_some());
            self.seen.reduced += u64::from(came_in.is_some_and(|quiet| quiet.reduced));
        }
        let since_ns = came_in.map_or(0, |quiet| return_ns - quiet.from_ns);
        let what = if !waits && waited_ns > limit_ns {
            format!("had no answer for {:.0} ms", to_ms(waited_ns))
        } else if is_unserved(&op.outcome) && since_ns > limit_ns {
            format!("ended with {:?} after {:.0} ms without a fault", op.outcome, to_ms(since_ns))
        } else {
            return;
        };
        report.violation(format!(
            "client {}, invoke_ns: {}, return_ns: {return_ns}: {:?} of {:?} {what}, though a majority \
             could talk",
            op.client, op.invoke_ns, op.kind, op.key
        ));
    }

    /// A waiter that was granted the key learns of it soon.
    fn waiter(&mut self, op: &Op, grants: &Grants<'_>, report: &mut Report) {
        let (OpKind::Acquire { wait_ms: 1.. }, Outcome::Granted { token, .. }, Some(return_ns)) =
            (op.kind, &op.outcome, op.return_ns)
        else {
            return;
        };
        let Some(granted_ns) = grants.granted_ns(op, *token, &self.allowance) else { return };
        let (waited_ns, came_in) = self.waited(op.client, (granted_ns, return_ns));
        self.seen.waits += u64::from(came_in.is_some());
        self.seen.reduced += u64::from(came_in.is_some_and(|quiet| quiet.reduced));
        if waited_ns > to_ns(self.allowance.told_ms) {
            report.violation(format!(
                "client {}, granted_ns: {granted_ns}, return_ns: {return_ns}: it was not told of token \
                 {token} of {:?} for {:.0} ms, though a majority could talk",
                op.client, op.key, to_ms(waited_ns)
            ));
        }
    }

    /// No hold ends for lack of a renewal.
    fn losses(&self, history: &History, report: &mut Report) {
        let unrenewed = |cause: &str| matches!(cause, "expired" | "lease_dead");
        for lost in history.losses().filter(|lost| unrenewed(&lost.cause)) {
            let during = |quiet: &&Quiet| (quiet.from_ns..quiet.until_ns).contains(&lost.at_ns);
            let Some(quiet) = self.times(lost.client).iter().find(during) else { continue };
            let since_ns = lost.at_ns - quiet.from_ns;
            if quiet.ttl_ms >= TTL_MS_MIN && since_ns > to_ns(self.allowance.failover_ms) {
                report.violation(format!(
                    "client {}, at_ns: {}: lost {} with a TTL of {} ms ({}) {:.0} ms after the last \
                     fault, though a majority could talk",
                    lost.client,
                    lost.at_ns,
                    lost.key.as_deref().unwrap_or("its lease"),
                    quiet.ttl_ms,
                    lost.cause,
                    to_ms(since_ns)
                ));
            }
        }
    }

    /// Counts the holds that had to survive: losing one of them would have been a violation.
    fn count_holds(&mut self, history: &History) {
        let mut ends: BTreeMap<(u32, &str, u64), u64> = BTreeMap::new();
        for op in history.ops() {
            if let OpKind::Release { token } = op.kind {
                ends.insert((op.client, &op.key, token), op.invoke_ns);
            }
        }
        let limit_ns = to_ns(self.allowance.failover_ms);
        for op in history.ops() {
            let (Outcome::Granted { token, .. }, Some(from_ns)) = (&op.outcome, op.return_ns)
            else {
                continue;
            };
            let end_ns = ends.get(&(op.client, op.key.as_str(), *token)).copied();
            let end_ns = end_ns.unwrap_or(from_ns);
            let lasts = |quiet: &&Quiet| {
                let due_ns = from_ns.max(quiet.from_ns.saturating_add(limit_ns));
                quiet.ttl_ms >= TTL_MS_MIN && due_ns < end_ns.min(quiet.until_ns)
            };
            let found = self.times(op.client).iter().find(lasts).map(|quiet| quiet.reduced);
            self.seen.holds += u64::from(found.is_some());
            self.seen.reduced += u64::from(found == Some(true));
        }
    }
}

/// Whether the call failed because no node could answer.
fn is_unserved(outcome: &Outcome) -> bool {
    let unserved = [
        ErrorCode::NOT_LEADER,
        ErrorCode::NO_QUORUM,
        ErrorCode::NOT_READY,
        ErrorCode::SHUTTING_DOWN,
        ErrorCode::UNREACHABLE,
    ];
    match outcome {
        Outcome::Refused { code, .. } => ErrorCode::from_name(code)
            .is_some_and(|code| unserved.contains(&code) || code.class() == ErrorClass::Unknown),
        _ => false,
    }
}

/// Times at which keys were passed on.
struct Grants<'a> {
    /// By shard and token, from the nodes' logs.
    logged: BTreeMap<(u32, u64), u64>,
    /// Whether the history contains nodes' logs.
    has_logs: bool,
    /// All tokens that clients learned of, by key, with the time of the answer to their release.
    released: BTreeMap<&'a str, BTreeMap<u64, Option<u64>>>,
}

impl<'a> Grants<'a> {
    fn collect(history: &'a History) -> Self {
        let logs = logs(history);
        let mut logged = BTreeMap::new();
        for (shard, log) in &logs {
            for (step, change) in log.changes() {
                if let (Change::Granted { token, .. }, Some(at_ns)) = (change, step.at_ns) {
                    logged.insert((*shard, *token), at_ns);
                }
            }
        }
        let mut released: BTreeMap<&str, BTreeMap<u64, Option<u64>>> = BTreeMap::new();
        for op in history.ops() {
            let tokens = released.entry(&op.key).or_default();
            match op.outcome {
                Outcome::Granted { token, .. } => drop(tokens.entry(token).or_default()),
                Outcome::Released { token, .. } => drop(tokens.insert(token, op.return_ns)),
                _ => {}
            }
        }
        Self { logged, has_logs: !logs.is_empty(), released }
    }

    /// The latest time at which the waiter can have been granted the key; `None` if that is not
    /// known.
    fn granted_ns(&self, op: &Op, token: u64, allowance: &Allowance) -> Option<u64> {
        if self.has_logs {
            return self.logged.get(&(op.shard, token)).copied();
        }
        let (_, released) = self.released.get(op.key.as_str())?.range(..token).next_back()?;
        // The acquire was certainly queued by then.
        let queued_ns = op.invoke_ns + to_ns(allowance.failover_ms);
        // If the previous holder died, the key was passed on when its lease ended.
        Some(queued_ns.max((*released)?))
    }
}

const fn to_ns(ms: u32) -> u64 {
    ms as u64 * 1_000_000
}

#[cfg(test)]
mod tests;
