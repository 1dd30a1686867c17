//! Judges how long a leader may be silent before it counts as lost.
//!
//! Time is counted in ticks, one per heartbeat interval, and not read from a clock. So a node that
//! was suspended, or got no processor, does not mistake its own pause for silence of the others.
//!
//! How much silence is normal depends on the hardware. A leader sends a heartbeat only when the
//! previous one was answered, which takes a round trip. So the gaps between heartbeats show what to
//! expect: one and a half times the second-longest recent gap is allowed, and never less than the
//! configured time. A single long gap shows nothing: after a network fault, the leader may need that
//! long to connect again. Heartbeats wait for no sync, so slow disks only make elections longer.
//!
//! No grant, renewal or read depends on this. It decides when votes are asked for, which leader is
//! named, and which requests are refused at once because nobody can answer them.
//!
//! The allowed silence grows from `election-max-ms` up to one second, so round trips above about half a second
//! need longer configured timers. On a slow link, a renewal may take two round trips. A separate failure
//! detector that measures round trips would add nothing, because the gaps already contain them, and the load
//! too.
//!
//! Followers answer heartbeats without waiting for their disks, so slow disks delay no renewal. If too many
//! store nothing for 5 s, the leader reports that it is stuck. A node counts no silence while it waits for its
//! own disk: it owes the leader an answer then, and could not vote.

use std::time::Duration;

use super::spec::Timings;

/// Longest time that is allowed because earlier silences took so long. Longer ones are failures,
/// from which nothing is learned.
const LEARNED_MAX: Duration = Duration::from_secs(1);
/// Longest time between two attempts to elect a leader.
const BACK_OFF_MAX: Duration = Duration::from_secs(4);
/// Shortest time after which there is no majority, so that a busy machine is not mistaken for one
/// that is cut off.
const MAJORITY_LOST_MIN: Duration = Duration::from_millis(300);
/// Shortest pause of a leader without a majority. Longer than any silence that is allowed because
/// of earlier ones, so that whoever still hears the leader can vote for another one.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// Number of ticks that the configured silence must last for a heartbeat to be left out. The next
/// one can then still be lost.
const CALM_TICKS_MIN: u32 = 5;
/// `allowed` is counted in such parts of a tick, and shrinks by one with each tick.
const PARTS: u32 = 8;

/// How far this node is on its way to an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Candidacy {
    /// It has a leader, or has given way to another candidate.
    None,
    /// It will ask the others soon, unless one of them asks first.
    Waits,
    /// It asks the others, and gives way only to one that outranks it.
    Asks,
    /// It has asked in vain and asks again. It consents to everybody, because another candidate may
    /// reach more nodes, but goes on.
    AsksAgain,
}

/// What this node has learned of a leader since its last vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leader {
    /// There was no sign of one with a majority.
    Unheard,
    /// There was such a sign.
    Heard,
    /// Since the last sign, its process was found to be gone.
    Gone,
}

/// The silence of one group's leader, as this node sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Silence {
    timings: Timings,
    /// Ticks since the last sign of a leader with a majority, or since this node's last vote.
    ticks: u32,
    leader: Leader,
    /// What earlier silences have shown to be normal.
    allowed: u32,
    /// What the longest of them alone would allow, and the ticks for which it counts.
    longest: u32,
    longest_counts: u32,
    /// Ticks since this node last had a leader, voted, asked the others, or gave way. Those in which
    /// its own disk kept it busy do not count.
    waited: u32,
    /// Further ticks that do not count, because the candidate's disk may be as slow as this node's.
    grace: u32,
    /// Votes since this node last had a leader.
    votes: u32,
    candidacy: Candidacy,
    /// Whether the candidate has started an election and not voted yet.
    elects: bool,
    /// Whether it has given way to another candidate since it last had a leader or voted.
    gave_way: bool,
}

impl Default for Silence {
    fn default() -> Self {
        Self::new(Timings::default())
    }
}

impl Silence {
    /// Starts without a leader: a restarted node need not wait for one that it never heard.
    pub(crate) fn new(timings: Timings) -> Self {
        let waited = timings.ticks(timings.election_max);
        let candidacy = Candidacy::None;
        Self {
            timings,
            ticks: 0,
            leader: Leader::Unheard,
            allowed: 0,
            longest: 0,
            longest_counts: 0,
            waited,
            grace: 0,
            votes: 0,
            candidacy,
            elects: false,
            gave_way: false,
        }
    }

    /// Counts a tick. `sign` says whether there was a sign of a majority since the last one, `busy`
    /// whether this node is syncing what it has to before it can answer others.
    pub(crate) fn tick(&mut self, sign: bool, busy: bool) {
        self.allowed = self.allowed.saturating_sub(1);
        self.longest_counts = self.longest_counts.saturating_sub(1);
        let silence = self.ticks.saturating_add(1);
        if !sign {
            self.ticks = silence;
            if busy && self.leader == Leader::Unheard {
                // The winner finishes a running sync, and syncs its victory, before its first heartbeat.
                self.grace = (self.grace + 2).min(self.timings.ticks(BACK_OFF_MAX));
            } else if self.grace > 0 {
                self.grace -= 1;
            } else {
                self.waited = self.waited.saturating_add(u32::from(!busy));
            }
            return;
        }
        if self.leader == Leader::Heard && silence <= self.learned_max() {
            let enough = silence * PARTS * 3 / 2;
            if self.longest_counts > 0 {
                self.allowed = self.allowed.max(enough.min(self.longest));
            }
            if enough >= self.longest_counts {
                (self.longest, self.longest_counts) = (enough, enough);
            }
        }
        self.begin(true);
    }

    /// Records that this node votes for a candidate, or accepts a leader that was `elected`.
    pub(crate) fn voted(&mut self, elected: bool) {
        let votes = self.votes.saturating_add(1);
        self.begin(elected);
        self.votes = if elected { 0 } else { votes };
    }

    /// Records the end of this node's own leadership. If a silence has caused that, it was a failure, and
    /// must not make the next one look normal.
    pub(crate) fn deposed(&mut self) {
        self.longest_counts = 0;
    }

    fn begin(&mut self, led: bool) {
        let candidacy = Candidacy::None;
        let (elects, gave_way) = (false, false);
        let leader = if led { Leader::Heard } else { Leader::Unheard };
        *self = Self {
            ticks: 0,
            leader,
            waited: 0,
            grace: 0,
            votes: 0,
            candidacy,
            elects,
            gave_way,
            ..*self
        };
    }

    /// Ends the wait for a leader whose process is gone. Another sign of it takes that back.
    pub(crate) fn leader_is_gone(&mut self) {
        let (leader, candidacy) = (Leader::Gone, Candidacy::Waits);
        *self = Self { leader, waited: 0, candidacy, elects: false, gave_way: false, ..*self };
    }

    /// Returns whether this node is about to ask for the first time since its leader fell silent.
    pub(crate) fn takes_turns(&self) -> bool {
        self.leader == Leader::Heard && self.candidacy == Candidacy::Waits && !self.gave_way
    }

    /// Returns whether this node asks for the first time since it has lost its leader. A voter that
    /// refuses may be about to notice that too.
    pub(crate) fn hurries(&self) -> bool {
        self.is_led() && self.candidacy == Candidacy::Asks
    }

    /// Returns the number of ticks since the last sign.
    pub(crate) fn ticks(&self) -> u32 {
        self.ticks
    }

    /// Returns the number of silent ticks after which a leader may be replaced.
    pub(crate) fn leader_lost_after(&self) -> u32 {
        let learned = (self.allowed / PARTS).min(self.learned_max());
        learned.max(self.timings.ticks(self.timings.election_max))
    }

    fn learned_max(&self) -> u32 {
        self.timings.ticks(self.timings.scaled(LEARNED_MAX))
    }

    /// Returns the number of silent ticks after which there is no majority.
    fn majority_lost_after(&self) -> u32 {
        let least = self.timings.failover().max(self.timings.scaled(MAJORITY_LOST_MIN));
        self.leader_lost_after().max(self.timings.ticks(least))
    }

    /// Returns whether a leader that has lost its majority must not send heartbeats now. It
    /// sends and pauses by turns: in a pause, followers that still hear it can elect another leader.
    pub(crate) fn is_pause(&self) -> bool {
        let alone = self.ticks.checked_sub(self.majority_lost_after());
        let pause = self.timings.ticks(PAUSE_MIN.max(2 * self.timings.failover()));
        alone.is_some_and(|ticks| (ticks / pause).is_multiple_of(2))
    }

    /// Returns whether there was a sign recently.
    pub(crate) fn has_majority(&self) -> bool {
        self.ticks == 0 || self.ticks < self.majority_lost_after()
    }

    /// Returns whether there was a sign since this node last voted for a candidate.
    pub(crate) fn is_led(&self) -> bool {
        self.leader != Leader::Unheard
    }

    /// Returns whether there is a leader that must not be replaced yet.
    pub(crate) fn has_leader(&self) -> bool {
        self.leader == Leader::Heard && self.ticks < self.leader_lost_after()
    }

    /// Returns whether the next tick can wait for the one after it: there was a sign at one of the
    /// last two, and the leader is far from being lost.
    pub(crate) fn is_calm(&self) -> bool {
        let Timings { heartbeat, election_max, .. } = self.timings;
        self.has_leader() && self.ticks <= 1 && heartbeat * CALM_TICKS_MIN <= election_max
    }

    /// Returns the number of ticks between two attempts to elect a leader. It doubles with each
    /// election without a result: on slow hardware, an election takes longer than the silence that
    /// caused it.
    pub(crate) fn patience(&self) -> u32 {
        let first = self.leader_lost_after();
        let longer = first.saturating_mul(1 << self.votes.min(8));
        longer.min(self.timings.ticks(BACK_OFF_MAX)).max(first)
    }

    /// Returns true once each time that this node has waited long enough for a leader.
    pub(crate) fn waited_enough(&mut self) -> bool {
        let enough = self.waited >= self.patience();
        if enough {
            self.waited = 0;
            self.elects = false;
            self.candidacy = match self.candidacy {
                Candidacy::None | Candidacy::Waits => Candidacy::Waits,
                Candidacy::Asks | Candidacy::AsksAgain => Candidacy::AsksAgain,
            };
        }
        enough
    }

    /// Starts to ask the others. Returns false if there is no reason any more.
    pub(crate) fn asks(&mut self) -> bool {
        if self.candidacy == Candidacy::Waits {
            self.waited = 0;
            self.candidacy = Candidacy::Asks;
        }
        self.stands()
    }

    /// Returns whether this node still wants to be elected.
    pub(crate) fn stands(&self) -> bool {
        self.candidacy != Candidacy::None
    }

    /// Starts the candidate's election. Returns false if there is no reason any more, or if it has
    /// just started one: several attempts may have waited for the same answer.
    pub(crate) fn elects(&mut self) -> bool {
        self.stands() && !std::mem::replace(&mut self.elects, true)
    }

    /// Consents to another candidate, unless there is a leader, or this node asks for votes itself
    /// and `outranks` the other. So of several nodes that ask at the same time, one goes on. A node gives
    /// way only once, because the other may ask for ever and reach too few nodes to be elected.
    pub(crate) fn consents(&mut self, outranks: bool) -> bool {
        if self.has_leader() || outranks && self.candidacy == Candidacy::Asks {
            return false;
        }
        let may_give_way = matches!(self.candidacy, Candidacy::Waits | Candidacy::Asks);
        if may_give_way && !std::mem::replace(&mut self.gave_way, true) {
            self.waited = 0;
            self.candidacy = Candidacy::None;
        }
        true
    }
}

#[cfg(test)]
mod tests;
