//! Decides when a shard's leader hands over to another voter, and to which one. Does no I/O and reads
//! no clock.
//!
//! Every node gets the predicted commit time of each voter a few times a second. A leader moves if
//! its own time is clearly and lastingly longer than another voter's, or if a voter with a higher
//! priority has been healthy for a while. Two things damp this:
//!
//! - A move that did not help lengthens the wait before the next one. That count travels with the
//!   leadership.
//! - Each loss of the leadership, for whatever reason, lengthens the wait before it returns to that
//!   node. Every node counts the losses that it sees.
//!
//! Raft replaces only a silent leader. One with a slow link or pauses would keep leading, and slow every
//! request. The predicted time under a voter is its pauses, plus the round trip and the sync of the slowest
//! member of its fastest majority.
//!
//! - The leader's own time is predicted too. Its observed time includes queueing, so every heavy load would
//!   move it.
//! - The leader is judged by its typical rounds, and a successor by its worst. So noise that is equal
//!   everywhere moves nothing.
//! - A successor must pass a quorum check, because a follower that receives no entries still answers probes
//!   quickly.
//! - Without the wait after each loss, a preferred node that keeps freezing would cost a failover each time.
//! - An operator's choice does not outrank a sickness that begins later, which the operator could not know.
//!
//! Nothing is stored, so rollbacks are unaffected. But a restart loses the counts, and an election loses that
//! of futile moves. A sickness that adds less than about 7 ms looks like a distant zone, and is tolerated. A
//! slow link to the clients goes unseen.
//!
//! A threshold for each cause would miss the unlisted causes. Shorter election timeouts would depose a leader
//! for one blip, and could not choose its successor.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use rkyv::{Archive, Deserialize, Serialize};

/// Number of rounds that are remembered: the longest window in `LASTING`.
const ROUNDS: usize = 32;
/// A node is lastingly slow if it was slow nearly always for two seconds, which a single stall is not,
/// or half of the time for eight, which periodic pauses are.
const LASTING: [Share; 2] = [Share { slow: 8, of_last: 10 }, Share { slow: 16, of_last: ROUNDS }];
/// A node stops being healthy long before it is lastingly slow, so that no move undoes another.
const UNHEALTHY: Share = Share { slow: 3, of_last: TRIAL_ROUNDS };
/// Number of a successor's worst rounds that are ignored: one stall of a second.
const OUTLIERS: usize = 4;
/// A successor must have been able to lead in one of so many last rounds, because a congested leader
/// misses some reports.
const PRESENT_ROUNDS: usize = 3;
/// Number of rounds after a move that show whether it has helped: as many as showed the slowness.
const TRIAL_ROUNDS: usize = 8;
/// The wait after a move, by the number of recent moves that did not help. One may be bad luck; two
/// point to an overload, which no move cures.
const BACK_OFF: [Duration; 4] =
    [Duration::ZERO, Duration::from_secs(30), Duration::from_mins(15), Duration::from_hours(1)];
/// Time for which a preferred node must have been healthy: all the rounds that are remembered. It
/// grows fourfold with each further loss, and so soon outlasts the period of any relapse.
const RETURN_AFTER: Duration = Duration::from_secs(8);
/// The losses beyond this do not count, so that the leadership returns within 35 minutes.
const LOSSES_MAX: u32 = 5;
/// Moves and losses are forgotten this long after their wait has ended, so that separate incidents do
/// not add up.
const FORGET_AFTER: Duration = Duration::from_mins(10);
/// Time for which an operator's choice of the leader stands: enough to restart the former leader.
const OPERATOR_HOLD: Duration = Duration::from_mins(5);

/// A number of slow rounds among the last ones.
#[derive(Clone, Copy)]
struct Share {
    slow: usize,
    of_last: usize,
}

/// Returns whether `time` exceeds `other` by half, and by a `margin` for healthy differences.
pub fn is_clearly_slower(time: Duration, other: Duration, margin: Duration) -> bool {
    time > other.saturating_add(other / 2).saturating_add(margin)
}

/// A voter that could lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voter {
    /// The node.
    pub node: NodeId,
    /// Its leader priority.
    pub priority: u32,
    /// How long a commit would take if it led.
    pub commit_time: Duration,
}

/// Why a leader hands over by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Its links are slow or lossy.
    Network,
    /// It often does not run.
    Pauses,
    /// Its disk hangs or is very slow.
    Disk,
    /// Another node is preferred.
    Priority,
}

impl Cause {
    /// Returns its name in the log, which is also its label in the metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Network => "network",
            Self::Pauses => "pauses",
            Self::Disk => "disk",
            Self::Priority => "priority",
        }
    }
}

/// Why the leadership is transferred.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferReason {
    /// An operator has asked for it.
    Operator,
    /// The leader is slow.
    Slowness,
    /// The successor has a higher priority.
    Priority,
}

/// A shard's recent moves away from slow leaders.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moves {
    /// Unused, but a part of the layout.
    count: u32,
    /// Those that did not help, or of which that is not known yet.
    futile: u32,
    since_last_ms: u64,
}

impl Moves {
    fn since_last(self) -> Duration {
        Duration::from_millis(self.since_last_ms)
    }

    /// Returns the time after the last move in which there is no other.
    fn back_off(self) -> Duration {
        BACK_OFF[(self.futile as usize).min(BACK_OFF.len() - 1)]
    }

    fn pass(&mut self, elapsed: Duration) {
        self.since_last_ms = self.since_last_ms.saturating_add(elapsed.as_millis() as u64);
        if self.since_last() >= self.back_off() + FORGET_AFTER {
            (self.count, self.futile) = (0, 0);
        }
    }
}

/// How a node has fared lately.
#[derive(Clone, Copy, Debug, Default)]
struct Record {
    /// The time since it was unhealthy or lost the leadership.
    healthy_for: Duration,
    losses: u32,
}

impl Record {
    /// Returns the time for which the node must have been healthy before the leadership returns to it.
    fn return_after(self) -> Duration {
        RETURN_AFTER * 4_u32.pow(self.losses.clamp(1, LOSSES_MAX) - 1)
    }

    fn pass(&mut self, elapsed: Duration, is_healthy: bool) {
        self.healthy_for = if is_healthy { self.healthy_for + elapsed } else { Duration::ZERO };
        if self.healthy_for >= self.return_after() + FORGET_AFTER {
            self.losses = 0;
        }
    }
}

/// The placement of one shard's leader, as one node sees it.
#[derive(Debug)]
pub(crate) struct Placement {
    me: NodeId,
    margin: Duration,
    /// The voters that could lead in each round, the latest round first.
    rounds: VecDeque<Vec<Voter>>,
    records: BTreeMap<NodeId, Record>,
    /// The last leader that this node has seen.
    leader: Option<NodeId>,
    moves: Moves,
    /// After a move to this node: the commit time that it promised, and the rounds since then.
    trial: Option<(Duration, usize)>,
    /// How much longer an operator's choice of this node stands.
    operator_hold: Duration,
    /// Whether this node has been slow ever since that choice.
    was_chosen_slow: bool,
}

impl Placement {
    /// `margin` is that of `is_clearly_slower`.
    pub(crate) fn new(me: NodeId, margin: Duration) -> Self {
        Self {
            me,
            margin,
            rounds: VecDeque::new(),
            records: BTreeMap::new(),
            leader: None,
            moves: Moves { since_last_ms: u64::MAX, ..Moves::default() },
            trial: None,
            operator_hold: Duration::ZERO,
            was_chosen_slow: false,
        }
    }

    /// Records a round that has lasted for `elapsed`.
    pub(crate) fn observe(
        &mut self,
        elapsed: Duration,
        leader: Option<NodeId>,
        voters: Vec<Voter>,
    ) {
        let mut healthy: Vec<_> = voters.iter().map(|voter| voter.node).collect();
        self.rounds.truncate(ROUNDS - 1);
        self.rounds.push_front(voters);
        healthy.retain(|node| self.slow_rounds(*node, UNHEALTHY.of_last) < UNHEALTHY.slow);
        for node in &healthy {
            self.records.entry(*node).or_default();
        }
        for (node, record) in &mut self.records {
            record.pass(elapsed, healthy.contains(node));
        }
        if let Some(leader) = leader
            && let Some(deposed) = self.leader.replace(leader).filter(|former| *former != leader)
        {
            let losses = self.record(deposed).losses.saturating_add(1);
            self.records.insert(deposed, Record { healthy_for: Duration::ZERO, losses });
        }
        self.moves.pass(elapsed);
        self.operator_hold = self.operator_hold.saturating_sub(elapsed);
        self.was_chosen_slow &=
            !self.operator_hold.is_zero() && self.slow_rounds(self.me, TRIAL_ROUNDS) > 0;
        self.judge_trial();
    }

    /// Returns the node to which this one hands over now, if it leads.
    pub(crate) fn decide(&self) -> Option<(NodeId, TransferReason)> {
        let may_move = self.moves.since_last() >= self.moves.back_off();
        let mut recent = self.rounds.iter().take(TRIAL_ROUNDS);
        let cannot_lead = recent.all(|round| time_of(round, self.me).is_none());
        if (may_move && !self.was_chosen_slow || cannot_lead)
            && let Some(successor) = self.faster_voter()
        {
            return Some((successor, TransferReason::Slowness));
        }
        let preferred = self.preferred_voter().filter(|_| may_move && self.operator_hold.is_zero());
        preferred.map(|successor| (successor, TransferReason::Priority))
    }

    /// Records that this node starts a transfer, and returns the moves for its successor.
    pub(crate) fn hand_over(&mut self, reason: TransferReason) -> Moves {
        if reason == TransferReason::Slowness {
            let Moves { count, futile, .. } = self.moves;
            let (count, futile) = (count.saturating_add(1), futile.saturating_add(1));
            self.moves = Moves { count, futile, since_last_ms: 0 };
        }
        self.wait_again();
        (self.trial, self.operator_hold) = (None, Duration::ZERO);
        self.moves
    }

    /// Restarts the wait before a move to a preferred node, so that a failed move is not repeated at once.
    pub(crate) fn wait_again(&mut self) {
        self.records.values_mut().for_each(|record| record.healthy_for = Duration::ZERO);
    }

    /// Records that the leader transfers to this node.
    pub(crate) fn take_over(&mut self, reason: TransferReason, moves: Moves) {
        let is_chosen = reason == TransferReason::Operator;
        self.moves = moves;
        self.operator_hold = if is_chosen { OPERATOR_HOLD } else { Duration::ZERO };
        self.was_chosen_slow = is_chosen && self.slow_rounds(self.me, 2) > 0;
        let promised =
            self.times(self.me).filter(|_| reason == TransferReason::Slowness).map(|it| it.1);
        self.trial = promised.map(|promised| (promised, 0));
    }

    /// Returns whether a slow leader has just announced its transfer to this node.
    pub(crate) const fn replaces_slow_leader(&self) -> bool {
        self.trial.is_some()
    }

    /// A move has helped if this node stays about as fast as it was before it led. Overload does
    /// not pass that test, because it follows the leader.
    fn judge_trial(&mut self) {
        let Some((promised, rounds)) = &mut self.trial else { return };
        *rounds += 1;
        if *rounds < TRIAL_ROUNDS {
            return;
        }
        let times = self.rounds.iter().take(TRIAL_ROUNDS).filter_map(|it| time_of(it, self.me));
        let kept = times.filter(|time| !is_clearly_slower(*time, *promised, self.margin / 3));
        if kept.count() >= TRIAL_ROUNDS - UNHEALTHY.slow {
            self.moves.futile = self.moves.futile.saturating_sub(1);
        }
        self.trial = None;
    }

    /// Returns the best of the voters that are lastingly faster than this node.
    fn faster_voter(&self) -> Option<NodeId> {
        let faster = self.rounds.iter().take(PRESENT_ROUNDS).flatten().filter_map(|voter| {
            let dependable = self.dependable_time(voter.node)?;
            let is_faster = |round: &&Vec<Voter>| {
                let own = time_of(round, self.me).unwrap_or(Duration::MAX);
                // A very slow leader misses reports, and makes its followers unready at times.
                let other = time_of(round, voter.node).unwrap_or_default().max(dependable);
                is_clearly_slower(own, other, self.margin)
            };
            let count = |rounds| self.rounds.iter().take(rounds).filter(is_faster).count();
            let lasts = LASTING.iter().any(|share| count(share.of_last) >= share.slow);
            (lasts && count(1) == 1).then_some(Voter { commit_time: dependable, ..*voter })
        });
        let mut faster: Vec<_> = faster.collect();
        let fastest = faster.iter().map(|voter| voter.commit_time).min()?;
        faster.retain(|voter| !is_clearly_slower(voter.commit_time, fastest, self.margin));
        best(faster.iter())
    }

    /// Returns the best of the healthy voters with a higher priority. This node must be healthy
    /// too, or an overload would move back and forth.
    fn preferred_voter(&self) -> Option<NodeId> {
        let round = self.rounds.front()?;
        let own = round.iter().find(|voter| voter.node == self.me)?;
        let has_waited = |voter: &Voter| {
            let record = self.record(voter.node);
            record.healthy_for.min(self.record(self.me).healthy_for) >= record.return_after()
        };
        best(round.iter().filter(|voter| voter.priority > own.priority && has_waited(voter)))
    }

    /// Returns the node's shortest commit time, and one that it has rarely exceeded.
    fn times(&self, node: NodeId) -> Option<(Duration, Duration)> {
        let mut times: Vec<_> = self.rounds.iter().filter_map(|it| time_of(it, node)).collect();
        times.sort_unstable();
        Some((*times.first()?, *times.iter().rev().nth(OUTLIERS)?))
    }

    /// Returns the commit time to expect of the node as a leader. An erratic node gets a surcharge,
    /// because a leader's traffic suffers more from losses and pauses than a follower's probes.
    fn dependable_time(&self, node: NodeId) -> Option<Duration> {
        let (low, high) = self.times(node)?;
        Some(high + 3 * high.saturating_sub(low + self.margin / 2))
    }

    fn record(&self, node: NodeId) -> Record {
        self.records.get(&node).copied().unwrap_or_default()
    }

    /// Returns in how many of the last `rounds` the node was clearly slower than another one.
    fn slow_rounds(&self, node: NodeId, rounds: usize) -> usize {
        let is_slow = |round: &&Vec<Voter>| {
            let time = time_of(round, node).unwrap_or_default();
            round.iter().any(|other| is_clearly_slower(time, other.commit_time, self.margin))
        };
        self.rounds.iter().take(rounds).filter(is_slow).count()
    }
}

fn time_of(round: &[Voter], node: NodeId) -> Option<Duration> {
    round.iter().find(|voter| voter.node == node).map(|voter| voter.commit_time)
}

/// Returns the fastest of the voters with the highest priority.
fn best<'a>(voters: impl Iterator<Item = &'a Voter>) -> Option<NodeId> {
    let rank = |voter: &&Voter| (std::cmp::Reverse(voter.priority), voter.commit_time);
    voters.min_by_key(rank).map(|voter| voter.node)
}

#[cfg(test)]
mod tests;
