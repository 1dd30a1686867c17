//! One world of the search: the log, the leaders, and how long the client may rely on the lease.
//!
//! Times are countdowns in ticks, so that worlds that differ only in absolute time are equal.

/// The lease's TTL.
const TTL: u8 = 3;
/// Bounds the removals that a leader may propose, one after the other, while a record is pending.
const REMOVALS_MAX: u8 = 2;

/// The size of the search, and the rule that leaders follow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) leaders: usize,
    pub(crate) renewals: u8,
    pub(crate) records: u8,
    pub(crate) rule: Rule,
}

/// The rule that leaders follow: the correct one, or one with a mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// The correct rule, as in docs/contributing/PROOFS.md#the-rule.
    Whole,
    /// A renewal is answered if the applied state has no record, even if one is pending.
    LooksAtTheStateAlone,
    /// A renewal of a lease with a record is answered once the record's removal is proposed.
    AnswersBeforeTheRemoval,
    /// A removal also clears the mark of a record that follows it in the log.
    RemovalClearsTheMark,
    /// A record with an unknown outcome is treated as refused.
    UnknownOutcomeClearsTheMark,
    /// A leader starts leases from the current records, not from those at its take-over.
    OwnRecordsCount,
    /// A leader answers renewals without a read-index round, even if it has been deposed.
    NoConfirmedRound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Entry {
    /// The first entry of a leader's term.
    First(usize),
    /// A leader records this remaining time.
    Record { leader: usize, left: u8 },
    /// A leader removes the record.
    Removal { leader: usize },
}

/// A possible step. The first number is the leader's, in the order of election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Tick,
    /// The client sends a renewal, which the leader reads at once.
    Renew(usize),
    /// A majority accepts a message from this leader.
    Confirm(usize),
    /// The leader answers the renewal if it may.
    Answer(usize),
    /// The leader proposes a record of the remaining time.
    Record(usize),
    /// The leader learns that a record's outcome is unknown, though the record may still be
    /// committed.
    GiveUp(usize),
    /// One of the leader's proposals is appended to the log, in any order.
    Append(usize, usize),
    /// One of the leader's records is definitely refused.
    Refuse(usize, usize),
    /// A majority stores one more entry.
    Commit,
    /// The leader applies one more entry.
    Apply(usize),
    /// Another leader is elected, with this many entries of the log.
    Elect(usize),
    /// The leader ends the lease.
    End(usize),
}

/// Situations that the search must have reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Seen {
    /// A leader started from a record.
    Used,
    /// A renewal was answered by a leader that had removed a record.
    Removed,
    /// A record was lost with its leader.
    Lost,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Leader {
    /// Number of applied entries.
    applied: usize,
    /// Number of its entries that later leaders have too.
    reach: usize,
    /// Time left until the deadline; `None` before the leader has applied its first entry.
    left: Option<u8>,
    /// Time since then, as long as no renewal counts. Only for `OwnRecordsCount`.
    elapsed: Option<u8>,
    /// Whether a record is pending.
    marked: bool,
    proposals: Vec<Entry>,
    /// The unanswered renewal: for how long it will make the client sure, and whether a round was
    /// confirmed after it arrived.
    renewal: Option<(u8, bool)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct World {
    /// The remaining time according to the entries that all leaders have applied.
    before: Option<u8>,
    log: Vec<Entry>,
    committed: usize,
    /// `None` for a former leader that can no longer have any effect.
    leaders: Vec<Option<Leader>>,
    renewals: u8,
    records: u8,
    removals: u8,
    /// How long the client may still rely on the lease.
    sure: u8,
    /// The leader that ended the lease. No time passes after that.
    ended: Option<usize>,
}

impl World {
    /// The first leader has just opened the lease.
    pub(crate) fn new() -> Self {
        let first = Leader {
            applied: 0,
            reach: usize::MAX,
            left: Some(TTL),
            elapsed: None,
            marked: false,
            proposals: Vec::new(),
            renewal: None,
        };
        Self {
            before: None,
            log: Vec::new(),
            committed: 0,
            leaders: vec![Some(first)],
            renewals: 0,
            records: 0,
            removals: 0,
            sure: TTL,
            ended: None,
        }
    }

    /// Whether the lease ended too early.
    pub(crate) fn is_wrong(&self) -> bool {
        self.ended.is_some() && self.sure > 0
    }

    fn leader(&mut self, number: usize) -> &mut Leader {
        self.leaders[number].as_mut().expect("it is heard of")
    }

    /// The remaining time according to the first `applied` entries.
    fn recorded(&self, applied: usize) -> Option<u8> {
        self.log[..applied].iter().fold(self.before, |before, entry| match entry {
            Entry::First(_) => before,
            Entry::Record { left, .. } => Some(*left),
            Entry::Removal { .. } => None,
        })
    }

    fn left(&self, bounds: Bounds, leader: &Leader) -> Option<u8> {
        match (bounds.rule, leader.elapsed) {
            (Rule::OwnRecordsCount, Some(elapsed)) => {
                let left = self.recorded(leader.applied).unwrap_or(TTL);
                Some(left.saturating_sub(elapsed))
            }
            _ => leader.left,
        }
    }

    /// Index of the first entry of the newest leader's term; 0 if it is no longer in the log.
    fn own(&self) -> usize {
        let newest = self.leaders.len() - 1;
        self.log.iter().position(|entry| *entry == Entry::First(newest)).unwrap_or(0)
    }

    /// All possible steps.
    pub(crate) fn steps(&self, bounds: Bounds) -> Vec<Step> {
        let mut steps = Vec::new();
        let leaders = self.leaders.iter().enumerate();
        let leaders = leaders.filter_map(|(number, leader)| Some((number, leader.as_ref()?)));
        if let Some(ender) = self.ended {
            // The only question left is which renewals former leaders still answer.
            let former = leaders.filter(|(number, _)| *number < ender);
            let answers = former.filter(|(_, leader)| may_answer(bounds, leader));
            return answers.map(|(number, _)| Step::Answer(number)).collect();
        }
        steps.push(Step::Tick);
        if self.leaders.len() < bounds.leaders {
            steps.extend((self.committed..=self.log.len()).map(Step::Elect));
        }
        // Entries of former terms are committed only together with one of the present term.
        if self.committed.max(self.own()) < self.log.len() {
            steps.push(Step::Commit);
        }
        for (number, leader) in leaders {
            self.steps_of(bounds, number, leader, &mut steps);
        }
        steps
    }

    fn steps_of(&self, bounds: Bounds, number: usize, leader: &Leader, steps: &mut Vec<Step>) {
        let newest = number + 1 == self.leaders.len();
        if leader.applied < self.committed.min(leader.reach) {
            steps.push(Step::Apply(number));
        }
        for (at, entry) in leader.proposals.iter().enumerate() {
            if newest {
                steps.push(Step::Append(number, at));
            }
            if matches!(entry, Entry::Record { .. }) {
                steps.push(Step::Refuse(number, at));
            }
        }
        let Some(left) = self.left(bounds, leader) else { return };
        if leader.renewal.is_none() && self.renewals < bounds.renewals {
            steps.push(Step::Renew(number));
        }
        if newest && matches!(leader.renewal, Some((_, false))) {
            steps.push(Step::Confirm(number));
        }
        if may_answer(bounds, leader) {
            steps.push(Step::Answer(number));
        }
        if !leader.marked && (1..TTL).contains(&left) && self.records < bounds.records {
            steps.push(Step::Record(number));
        }
        if leader.marked && bounds.rule == Rule::UnknownOutcomeClearsTheMark {
            steps.push(Step::GiveUp(number));
        }
        if newest && left == 0 {
            steps.push(Step::End(number));
        }
    }

    /// The world after a step, and the situation that it showed.
    pub(crate) fn after(&self, bounds: Bounds, step: Step) -> (Self, Option<Seen>) {
        let mut world = self.clone();
        let mut seen = None;
        match step {
            Step::Tick => world.tick(),
            Step::Commit => world.committed = self.committed.max(self.own()) + 1,
            Step::Elect(shared) => seen = world.elect(shared),
            Step::Renew(number) => {
                world.renewals += 1;
                world.leader(number).renewal = Some((TTL, false));
            }
            Step::Confirm(number) => {
                world.leader(number).renewal.as_mut().expect("it was read").1 = true;
            }
            Step::Answer(number) => seen = world.answer(bounds, number),
            Step::Record(number) => {
                world.records += 1;
                let left = self.leaders[number].as_ref().and_then(|one| self.left(bounds, one));
                let record = Entry::Record { leader: number, left: left.expect("it leads") };
                let leader = world.leader(number);
                leader.marked = true;
                leader.proposals.push(record);
            }
            Step::GiveUp(number) => world.leader(number).marked = false,
            Step::Append(number, at) => {
                let entry = world.leader(number).proposals.remove(at);
                world.log.push(entry);
            }
            Step::Refuse(number, at) => {
                let leader = world.leader(number);
                leader.proposals.remove(at);
                leader.marked = false;
            }
            Step::Apply(number) => seen = world.apply(bounds, number),
            Step::End(number) => world.ended = Some(number),
        }
        world.shorten(bounds);
        (world, seen)
    }

    fn tick(&mut self) {
        self.sure = self.sure.saturating_sub(1);
        for leader in self.leaders.iter_mut().flatten() {
            leader.left = leader.left.map(|left| left.saturating_sub(1));
            leader.elapsed = leader.elapsed.map(|elapsed| TTL.min(elapsed + 1));
            if let Some((sure, _)) = &mut leader.renewal {
                *sure = sure.saturating_sub(1);
            }
        }
    }

    fn elect(&mut self, shared: usize) -> Option<Seen> {
        let lost = self.log.split_off(shared);
        for leader in self.leaders.iter_mut().flatten() {
            leader.reach = leader.reach.min(shared);
            leader.proposals.retain(|entry| matches!(entry, Entry::Record { .. }));
        }
        self.log.push(Entry::First(self.leaders.len()));
        self.leaders.push(Some(Leader {
            applied: self.committed,
            reach: usize::MAX,
            left: None,
            elapsed: None,
            marked: false,
            proposals: Vec::new(),
            renewal: None,
        }));
        let is_record = |entry: &Entry| matches!(entry, Entry::Record { .. });
        lost.iter().any(is_record).then_some(Seen::Lost)
    }

    /// Extends the deadline, and answers unless a record shows less remaining time.
    fn answer(&mut self, bounds: Bounds, number: usize) -> Option<Seen> {
        let applied = self.leader(number).applied;
        let recorded = self.recorded(applied).is_some();
        let removal = Entry::Removal { leader: number };
        let removed = self.log[..applied].contains(&removal);
        let on_its_way = self.log[applied..].contains(&removal);
        let mut removals = self.removals;
        let has_budget = removals < REMOVALS_MAX;
        let leader = self.leader(number);
        (leader.left, leader.elapsed) = (Some(TTL), None);
        if recorded || (leader.marked && bounds.rule != Rule::LooksAtTheStateAlone) {
            if has_budget && !on_its_way && !leader.proposals.contains(&removal) {
                leader.proposals.push(removal);
                removals += 1;
            }
            if bounds.rule != Rule::AnswersBeforeTheRemoval {
                self.removals = removals;
                return None;
            }
        }
        let (sure, _) = leader.renewal.take().expect("it was read");
        self.sure = self.sure.max(sure);
        removed.then_some(Seen::Removed)
    }

    fn apply(&mut self, bounds: Bounds, number: usize) -> Option<Seen> {
        let at = self.leader(number).applied;
        let (entry, recorded) = (self.log[at], self.recorded(at));
        let leader = self.leader(number);
        leader.applied += 1;
        match entry {
            Entry::First(own) if own == number => {
                (leader.left, leader.elapsed) = (Some(recorded.unwrap_or(TTL)), Some(0));
                return recorded.map(|_| Seen::Used);
            }
            Entry::First(_) => {}
            Entry::Record { leader: by, .. } => leader.marked &= by != number,
            Entry::Removal { leader: by } => {
                leader.marked &= by != number || bounds.rule != Rule::RemovalClearsTheMark;
            }
        }
        None
    }

    /// Drops details that no longer matter, so that more worlds are equal.
    fn shorten(&mut self, bounds: Bounds) {
        let newest = self.leaders.len() - 1;
        for leader in &mut self.leaders[..newest] {
            // A former leader matters only through the renewals that it may still answer.
            let is_over = |one: &Leader| one.renewal.is_none() && self.renewals == bounds.renewals;
            *leader = leader.take().filter(|leader| !is_over(leader));
        }
        if bounds.rule != Rule::OwnRecordsCount {
            self.leaders.iter_mut().flatten().for_each(|leader| leader.elapsed = None);
        }
        let everybody = self.leaders.iter().flatten().map(|leader| leader.applied);
        let cut = everybody.min().unwrap_or(0);
        self.before = self.recorded(cut);
        self.log.drain(..cut);
        self.committed -= cut;
        for leader in self.leaders.iter_mut().flatten() {
            leader.applied -= cut;
            leader.reach =
                leader.reach.saturating_sub(if leader.reach == usize::MAX { 0 } else { cut });
        }
    }
}

fn may_answer(bounds: Bounds, leader: &Leader) -> bool {
    leader.renewal.is_some_and(|(_, confirmed)| confirmed || bounds.rule == Rule::NoConfirmedRound)
}
