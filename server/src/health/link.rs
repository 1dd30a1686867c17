//! The measurements of this node's link to one peer. Does no I/O.
//!
//! A healthy link gets one probe in each round. After a late answer or a lost packet it gets many,
//! so that an unlucky probe can be told from a sick link. Now and then, a new connection is tried too.
//! It carries 9,000 bytes, so that it also reveals a wrong MTU.
//!
//! Frequent probes at all times would double an idle node's cost. A missed heartbeat tick is suspect too,
//! because periodic pauses can fall between samples.

use std::collections::VecDeque;
use std::time::Duration;

use leasehold_protocol::health::LinkHealth;
use leasehold_protocol::ids::NodeId;

use super::series::{Series, micros, millis};
use crate::env::{MonoTime, Packets};
use crate::raft::is_clearly_slower;

/// Number of rounds with many probes after a sign of trouble.
pub(super) const SUSPECT_ROUNDS: u32 = 4;
/// A link with this many unanswered probes gets only one in each round.
const UNANSWERED_MAX: usize = 4;
/// Losses are a share of at least this many packets.
const PACKETS_MIN: u32 = 10;
/// The baseline rises by one part in this many in each round, so a lasting change becomes normal.
const BASELINE_DRIFT: u32 = 4096;
/// Interval between two new connections, while they succeed. Each may cost both ends a TLS handshake.
const CONNECT_EVERY: Duration = Duration::from_secs(2);
/// Time after which a probe or a sync is overdue. A failed connection is overdue at once.
pub(super) const OVERDUE: Duration = Duration::from_millis(500);

/// What new connections have shown.
#[derive(Clone, Copy, Debug, Default)]
enum Connecting {
    #[default]
    Untried,
    WorkedAt(MonoTime),
    FailingSince(MonoTime),
}

#[derive(Debug, Default)]
pub(super) struct Link {
    connecting: Connecting,
    is_connecting: bool,
    /// When the unanswered probes were sent, the oldest first.
    unanswered: VecDeque<MonoTime>,
    /// The number of this round's answers, and the sum of their round trips.
    answers: (u32, Duration),
    packets: Packets,
    /// The mean of the last round that had answers.
    round_trip: Duration,
    baseline: Option<Duration>,
    suspect_rounds: u32,
    round_trips: Series,
    losses: Series,
}

impl Link {
    /// Returns whether the link needs more than one probe in each round.
    pub(super) fn is_suspect(&self) -> bool {
        self.suspect_rounds > 0 && self.unanswered.len() < UNANSWERED_MAX
    }

    /// Gives the link many probes for a while.
    pub(super) fn suspect(&mut self) {
        self.suspect_rounds = SUSPECT_ROUNDS;
    }

    /// Returns whether to try a new connection now. If so, `connected` must follow.
    pub(super) fn begin_connecting(&mut self, now: MonoTime) -> bool {
        let is_recent =
            matches!(self.connecting, Connecting::WorkedAt(at) if now.since(at) < CONNECT_EVERY);
        !is_recent && !std::mem::replace(&mut self.is_connecting, true)
    }

    pub(super) fn connected(&mut self, has_worked: bool, now: MonoTime) {
        self.is_connecting = false;
        self.connecting = match self.connecting {
            _ if has_worked => Connecting::WorkedAt(now),
            failing @ Connecting::FailingSince(_) => failing,
            _ => Connecting::FailingSince(now),
        };
    }

    pub(super) fn sent(&mut self, now: MonoTime) {
        if self.unanswered.len() < UNANSWERED_MAX {
            self.unanswered.push_back(now);
        }
    }

    /// Records the answer to the probe of `sent_at`. The `round_trip` excludes the time to connect.
    pub(super) fn answered(&mut self, sent_at: MonoTime, round_trip: Duration, packets: Packets) {
        // Earlier probes were lost with their connection, so their ages were no round trips.
        if self.unanswered.front().is_some_and(|oldest| *oldest < sent_at) {
            self.round_trips = Series::default();
        }
        self.unanswered.retain(|other| *other > sent_at);
        self.answers = (self.answers.0 + 1, self.answers.1 + round_trip);
        self.packets.sent += packets.sent;
        self.packets.lost += packets.lost;
    }

    pub(super) fn end_round(
        &mut self,
        peer: NodeId,
        now: MonoTime,
        margin: Duration,
    ) -> LinkHealth {
        let (count, sum) = std::mem::take(&mut self.answers);
        if let Some(mean) = sum.checked_div(count) {
            let risen = self.baseline.map_or(mean, |baseline| baseline + baseline / BASELINE_DRIFT);
            (self.round_trip, self.baseline) = (mean, Some(risen.min(mean)));
        }
        let silence = self.unanswered.front().map_or(Duration::ZERO, |sent_at| now.since(*sent_at));
        let round_trip = self.round_trip.max(silence);
        let Packets { sent, lost } = std::mem::take(&mut self.packets);
        let is_late = self.baseline.is_some_and(|base| is_clearly_slower(round_trip, base, margin));
        self.suspect_rounds = if is_late || lost > 0 {
            SUSPECT_ROUNDS
        } else {
            self.suspect_rounds.saturating_sub(1)
        };
        let loss_permille = lost.saturating_mul(1000) / sent.max(lost).max(PACKETS_MIN);
        // A failed connection counts as silence.
        let unconnected = match self.connecting {
            Connecting::WorkedAt(_) => Duration::ZERO,
            Connecting::Untried => OVERDUE,
            Connecting::FailingSince(at) => OVERDUE + now.since(at),
        };
        LinkHealth {
            peer,
            round_trip_us: self.round_trips.push(micros(round_trip)),
            baseline_us: self.baseline.map(micros),
            loss_permille: self.losses.push(loss_permille),
            silent_ms: millis(silence.max(unconnected)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARGIN: Duration = Duration::from_millis(6);

    fn at(ms: u64) -> MonoTime {
        MonoTime(ms * 1_000_000)
    }

    fn round(link: &mut Link, start_ms: u64, round_trip_ms: u64, lost: u32) -> LinkHealth {
        link.sent(at(start_ms));
        link.connected(true, at(start_ms));
        let packets = Packets { sent: 20, lost };
        link.answered(at(start_ms), Duration::from_millis(round_trip_ms), packets);
        link.end_round(NodeId(2), at(start_ms + 250), MARGIN)
    }

    #[test]
    fn an_unanswered_probe_counts_with_its_age_until_a_later_one_is_answered() {
        let mut link = Link::default();
        round(&mut link, 0, 1, 0);
        for ms in (250..9_000).step_by(250) {
            link.sent(at(ms));
        }
        let silent = link.end_round(NodeId(2), at(9_250), MARGIN);
        assert_eq!((silent.silent_ms, silent.round_trip_us.latest), (9_000, 9_000_000));
        assert!(!link.is_suspect(), "a dead peer gets few probes");
        let healed = round(&mut link, 9_250, 1, 0);
        assert_eq!((healed.silent_ms, healed.round_trip_us.latest), (0, 1_000));
    }

    #[test]
    fn a_link_is_silent_unless_its_last_new_connection_has_worked() {
        let mut link = Link::default();
        let silent_ms = |link: &mut Link, ms| link.end_round(NodeId(2), at(ms), MARGIN).silent_ms;
        assert_eq!(silent_ms(&mut link, 0), 500);
        for (ms, has_worked, expected) in
            [(0, true, 0), (2_000, false, 500), (2_300, false, 800), (2_600, true, 0)]
        {
            assert!(link.begin_connecting(at(ms)) && !link.begin_connecting(at(ms)));
            link.connected(has_worked, at(ms));
            assert_eq!(silent_ms(&mut link, ms), expected);
        }
        assert!(!link.begin_connecting(at(4_500)));
    }

    #[test]
    fn a_link_that_has_healed_is_not_slow() {
        let mut link = Link::default();
        for ms in (0..9_000).step_by(250) {
            link.sent(at(ms));
            link.end_round(NodeId(2), at(ms + 250), MARGIN);
        }
        assert!(round(&mut link, 9_000, 1, 0).round_trip_us.typical <= 1_000);
    }

    #[test]
    fn only_a_late_answer_or_a_loss_causes_more_probes() {
        for (round_trip_ms, lost, is_suspect) in [(40, 0, false), (90, 0, true), (40, 2, true)] {
            let mut link = Link::default();
            round(&mut link, 0, 40, 0);
            let health = round(&mut link, 250, round_trip_ms, lost);
            assert_eq!((link.is_suspect(), health.loss_permille.latest), (is_suspect, lost * 50));
            assert_eq!(health.baseline_us.map(|us| us / 1_000), Some(40));
        }
    }
}
