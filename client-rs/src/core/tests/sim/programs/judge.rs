//! Compares what a program was told with what happens in the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use std::time::Duration;

use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::ids::{LeaseId, Mode, Token};

use super::plan::{Feature, OWN_TTL_MS, PROGRESS_TIMEOUT};
use super::process::Life;
use super::task::{Ending, Hold, Task};
use super::{Program, label};
use crate::clock::BootTime;
use crate::core::LossCause;
use crate::core::tests::rig::ms;
use crate::error::{Error, ErrorKind, Failure};

/// Enough for a few round trips on a healthy network.
const PROMPTLY: Duration = ms(150);

/// What a user relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// The cluster has every hold that is valid for its holder (G1).
    Exclusion,
    /// After a successful close, the cluster needs nothing more from the process.
    CloseIsFinal,
    /// The same for a release.
    ReleaseIsFinal,
    /// The release of a valid lock reports no loss.
    FinishedWorkCounts,
    /// The release of a lost lock fails.
    LossIsReported,
    /// No conflicting grant comes within the lock-delay of interrupted work, or within a minimum hold.
    KeyStaysTaken,
    /// On a healthy cluster, the key stays taken no longer than that.
    KeyIsFreed,
    /// On a healthy cluster, a healthy process keeps its locks, and its closes succeed.
    NoNeedlessFailure,
    /// A stuck or closed session loses all its locks.
    SessionEndsWhole,
    /// A client that keeps a lease knows of all its waits. Any other would get a lock that nobody uses.
    NoWaitIsForgotten,
    NobodyStarves,
    WaitingIsQuiet,
    /// The cluster never refuses a request for its number (G5).
    RequestsAreValid,
    /// A watch repeats no change, and keeps their order (G6).
    WatchesAscend,
    NothingIsLeft,
    NothingPanics,
}

/// A time in which no conflicting request may get a key.
struct Embargo {
    keys: Vec<String>,
    mode: Mode,
    until: BootTime,
    reason: &'static str,
}

pub(super) struct Judge {
    pub(super) now: BootTime,
    is_traced: bool,
    /// The first violation of each rule.
    pub(super) violations: BTreeMap<Rule, String>,
    pub(super) counts: BTreeMap<String, u64>,
    /// The holds in the cluster, with the times of their grants.
    held: BTreeMap<Token, BootTime>,
    embargoes: Vec<Embargo>,
    /// When each hold that was given up must be over in the cluster, and its process.
    deadlines: BTreeMap<Token, (BootTime, usize)>,
    /// The lock-delay of a lost entry keeps its hold until then, even if another entry is released.
    delayed_until: BTreeMap<Token, BootTime>,
    /// The holds that a program was told of while they were valid.
    reported: BTreeSet<Token>,
    /// The holds that are in use after a close, with the times until which their users may rely on them.
    in_use: BTreeMap<Token, BootTime>,
    /// Those of them whose ends the close need not await, even if their work has let go meanwhile.
    unawaited: BTreeSet<Token>,
    /// The token that each upgraded hold had before.
    former_tokens: BTreeMap<Token, Token>,
    /// The leases of the holds that are in use after a close.
    lingering: BTreeSet<LeaseId>,
    /// A hold that was entered again outlasts the end of one entry.
    pub(super) reentered: BTreeSet<Token>,
    /// These belong to no session any more, and a cancelled take-over leaves them to expire.
    pub(super) handed_over: BTreeSet<LeaseId>,
}

impl Judge {
    pub(super) const fn new(is_traced: bool) -> Self {
        Self {
            now: BootTime(0),
            is_traced,
            violations: BTreeMap::new(),
            counts: BTreeMap::new(),
            held: BTreeMap::new(),
            embargoes: Vec::new(),
            deadlines: BTreeMap::new(),
            delayed_until: BTreeMap::new(),
            reported: BTreeSet::new(),
            in_use: BTreeMap::new(),
            unawaited: BTreeSet::new(),
            former_tokens: BTreeMap::new(),
            lingering: BTreeSet::new(),
            reentered: BTreeSet::new(),
            handed_over: BTreeSet::new(),
        }
    }

    pub(super) fn trace(&self, text: Arguments<'_>) {
        if self.is_traced {
            println!("{} {text}", self.now.0 / 1_000_000);
        }
    }

    pub(super) fn count(&mut self, what: &str) {
        *self.counts.entry(what.to_owned()).or_default() += 1;
    }

    pub(super) fn demand(&mut self, is_kept: bool, rule: Rule, details: Arguments<'_>) {
        if !is_kept {
            self.trace(format_args!("VIOLATION of {rule:?}: {details}"));
            self.violations.entry(rule).or_insert_with(|| details.to_string());
        }
    }

    pub(super) fn granted(&mut self, hold: &Hold) {
        if !hold.is_valid(self.now) {
            return;
        }
        let token = hold.cell.token();
        self.reported.extend(hold.tokens());
        if hold.wish.options.reentrant {
            self.reentered.insert(token);
        }
        let exists = hold.tokens().all(|token| self.held.contains_key(&token));
        self.demand(exists, Rule::Exclusion, format_args!("{token} is reported after its end"));
        if hold.wish.options.min_hold && exists {
            self.embargo(hold, self.held[&token].after(ms(OWN_TTL_MS)), "a minimum hold");
        }
    }

    pub(super) fn expect_lock_delay(&mut self, hold: &Hold, from: BootTime, reason: &'static str) {
        self.embargo(hold, from.after(ms(hold.wish.options.delay_ms)), reason);
    }

    fn embargo(&mut self, hold: &Hold, until: BootTime, reason: &'static str) {
        let keys = hold.wish.keys.clone();
        self.embargoes.push(Embargo { keys, mode: hold.cell.mode(), until, reason });
    }

    fn check_embargoes(&mut self, key: &str, mode: Mode) {
        self.embargoes.retain(|embargo| self.now < embargo.until);
        let conflicts = |other: Mode| match (mode.permit_count(), other.permit_count()) {
            (Some(permits), Some(others)) => permits + others > 3,
            _ => mode == Mode::EXCLUSIVE || other == Mode::EXCLUSIVE,
        };
        let is_broken = |embargo: &&Embargo| {
            conflicts(embargo.mode) && embargo.keys.iter().any(|own| own == key)
        };
        let reason = self.embargoes.iter().find(is_broken).map(|embargo| embargo.reason);
        self.demand(reason.is_none(), Rule::KeyStaysTaken, format_args!("{key}: {reason:?}"));
    }

    pub(super) fn check_deadlines(&mut self, tasks: &[Task]) {
        let is_in_use =
            |token| tasks.iter().flat_map(|task| &task.holds).any(|hold| hold.has_token(token));
        self.deadlines.retain(|token, _| self.held.contains_key(token));
        let is_delayed =
            |token| self.delayed_until.get(&token).is_some_and(|until| self.now <= *until);
        let late = self
            .deadlines
            .extract_if(.., |token, (at, _)| {
                *at < self.now && !is_in_use(*token) && !is_delayed(*token)
            })
            .next();
        self.demand(late.is_none(), Rule::KeyIsFreed, format_args!("{late:?}"));
    }

    /// Notes that the work under a hold that has outlasted a close has ended.
    pub(super) fn let_go(&mut self, hold: &Hold) {
        self.count("end of work after a close");
        self.in_use.retain(|token, _| !hold.has_token(*token));
        let end = self.now.min(hold.promised_until);
        self.expect_lock_delay(hold, end, "its work went on after a close");
    }

    fn is_unawaited(&self, token: Token) -> bool {
        let former = self.former_tokens.get(&token);
        self.unawaited.contains(&token) || former.is_some_and(|former| self.is_unawaited(*former))
    }

    /// Expects nothing more of the holds that a process has given up.
    pub(super) fn excuse(&mut self, process: usize) {
        self.deadlines.retain(|_, (_, owner)| *owner != process);
    }
}

const KINDS: [&str; 11] = [
    "exclusive",
    "shared",
    "permits",
    "several keys",
    "re-entry",
    "fixed TTL",
    "minimum hold",
    "lock-delay",
    "progress timeout",
    "pool",
    "side session",
];

/// Returns the faults, and the pairs of an ending and a kind of lock, that no program has met.
pub(super) fn never_happened(counts: &BTreeMap<String, u64>) -> Vec<String> {
    let endings = ["Release", "Drop", "Abandon", "Finish", "Loss", "Close"];
    let pairs = KINDS.iter().flat_map(|kind| endings.map(|ending| format!("{ending} of {kind}")));
    let faults = [
        "cancel",
        "switch-over",
        "handover",
        "change",
        "watched item",
        "forced release",
        "stuck session",
        "confirmed close",
        "end of work after a close",
        "quota_reached",
        "leases_full",
        "queue_full",
        "busy",
    ];
    let expected = pairs.chain(faults.map(str::to_owned));
    expected.filter(|what| !counts.contains_key(what)).collect()
}

impl Program {
    fn count_ending(&mut self, process: usize, hold: &Hold, ending: &str) {
        let options = hold.wish.options;
        let is_of_kind: [bool; KINDS.len()] = [
            options.mode == Mode::EXCLUSIVE,
            options.mode == Mode::SHARED,
            options.limit > 0,
            hold.wish.keys.len() > 1,
            options.reentrant,
            hold.wish.has_fixed_ttl(),
            options.min_hold,
            options.delay_ms > 0,
            options.progress_timeout.is_some(),
            self.processes[process].pool.is_some(),
            hold.is_in_side_session,
        ];
        for (kind, _) in KINDS.iter().zip(is_of_kind).filter(|(_, applies)| *applies) {
            self.judge.count(&format!("{ending} of {kind}"));
        }
    }

    /// Judges what the state machine has done since the last call.
    pub(super) fn judge_journal(&mut self) {
        let now = self.sim.now;
        let mut upgrading = None;
        for event in self.sim.authority.journal.replace(Vec::new()).expect("it is kept") {
            self.judge.trace(format_args!("cluster: {:?}", event.kind));
            match event.kind {
                EventKind::Granted { key, lease, mode, token, .. } => {
                    self.judge.held.insert(token, now);
                    match upgrading.take() {
                        Some((upgrader, former)) if upgrader == lease => {
                            self.judge.former_tokens.insert(token, former);
                        }
                        _ => self.judge.check_embargoes(&String::from_utf8_lossy(&key), mode),
                    }
                }
                // The hold goes on. Its holder has the old token until it hears of the new one.
                EventKind::Ended { lease, token, reason: EndReason::Upgraded, .. } => {
                    upgrading = Some((lease, token));
                    self.judge.held.remove(&token);
                }
                EventKind::Ended { token, .. } => {
                    self.judge.held.remove(&token);
                    let mut holds = self.tasks.iter().flat_map(|task| &task.holds);
                    let is_relied_on = holds
                        .any(|hold| hold.has_token(token) && hold.is_valid(now))
                        || self.judge.in_use.remove(&token).is_some_and(|until| now < until);
                    self.judge.demand(
                        !is_relied_on,
                        Rule::Exclusion,
                        format_args!("{token} ends early"),
                    );
                }
                _ => {}
            }
        }
    }

    /// Notes what must follow when a program gives up a valid hold.
    pub(super) fn judge_ending(&mut self, process: usize, hold: &Hold, ending: Ending) {
        let now = self.sim.now;
        self.count_ending(process, hold, &format!("{ending:?}"));
        let mut free_at = now.after(PROMPTLY);
        let is_nearly_over = hold.cell.remaining(now) <= hold.cell.ttl() / 5;
        if ending == Ending::Abandon {
            self.judge.expect_lock_delay(hold, now, "it was abandoned");
        }
        if ending == Ending::Abandon || ending != Ending::Finish && is_nearly_over {
            free_at = free_at.after(ms(hold.wish.options.delay_ms));
        }
        if hold.wish.options.min_hold {
            free_at = free_at.after(ms(OWN_TTL_MS));
        }
        if self.plan.is_punctual() {
            for token in hold.tokens() {
                // The last entry of a hold decides.
                let (deadline, _) = self.judge.deadlines.entry(token).or_insert((free_at, process));
                *deadline = free_at.max(*deadline);
            }
        }
    }

    /// Judges the result of the release of a hold that was valid.
    pub(super) fn judge_release(&mut self, hold: &Hold, result: Result<(), Failure>) {
        let token = hold.cell.token();
        match result.map_err(Error::from) {
            Ok(()) => {
                let may_last = hold.wish.options.min_hold || self.judge.reentered.contains(&token);
                let is_over = hold.tokens().all(|token| !self.judge.held.contains_key(&token));
                self.judge.demand(
                    is_over || may_last,
                    Rule::ReleaseIsFinal,
                    format_args!("{token}"),
                );
            }
            Err(error) => {
                let is_loss = error.kind() == ErrorKind::Lost;
                self.judge.demand(
                    !is_loss,
                    Rule::FinishedWorkCounts,
                    format_args!("{token}: {error}"),
                );
            }
        }
    }

    pub(super) fn judge_loss(&mut self, process: usize, hold: &Hold, cause: LossCause) {
        if cause == LossCause::SessionClosed {
            self.count_ending(process, hold, "Close");
            if hold.cell.has_outlasted_close() {
                self.judge.in_use.extend(hold.tokens().map(|token| (token, hold.promised_until)));
                let options = hold.wish.options;
                if !hold.is_under_run || options.delay_ms > 0 || options.reentrant {
                    self.judge.unawaited.extend(hold.tokens());
                }
                self.judge.lingering.extend(self.sim.clients[process].core.lease_of(hold.op));
            }
            if hold.is_under_run {
                self.judge.expect_lock_delay(hold, self.sim.now, "a close has stopped its work");
            }
            return;
        }
        self.count_ending(process, hold, "Loss");
        self.judge.expect_lock_delay(hold, hold.promised_until, "it was lost");
        let delayed_until =
            hold.promised_until.max(self.sim.now).after(ms(hold.wish.options.delay_ms) + PROMPTLY);
        self.judge.delayed_until.extend(hold.tokens().map(|token| (token, delayed_until)));
        let may_be_stuck =
            self.processes[process].has_hung && self.plan.has(Feature::ProgressTimeouts);
        if may_be_stuck && cause == LossCause::Expired {
            // Releases that a lock-delay holds back end with the session, and the cluster begins the delay anew.
            self.judge.excuse(process);
        }
        let was_forced = cause == LossCause::Forced && self.plan.has(Feature::ForcedReleases);
        let has_reason =
            !self.plan.is_punctual() || may_be_stuck || was_forced || hold.wish.has_fixed_ttl();
        self.judge.demand(
            has_reason,
            Rule::NoNeedlessFailure,
            format_args!("{:?}: {cause:?}", hold.op),
        );
    }

    pub(super) fn judge_waits(&mut self, process: usize) {
        if self.processes[process].life != Life::Running {
            return;
        }
        let core = &self.sim.clients[process].core;
        for key in core.leases.keys(|lease| lease.close_exchange().is_none()) {
            let claims = core.leases[key].id().and_then(|id| self.sim.authority.state.holds(id));
            for number in claims.into_iter().flat_map(|claims| claims.waits) {
                let is_known = core.ops.any(|op| op.lease() == key && op.number() == Some(number));
                let details = format_args!("{number:?} of process {process}");
                self.judge.demand(is_known, Rule::NoWaitIsForgotten, details);
            }
        }
    }

    /// Judges a process at the end of a hang.
    pub(super) fn judge_hang(&mut self, process: usize, since: BootTime) {
        let now = self.sim.now;
        let of_session = || self.holds_of(process).filter(|hold| !hold.wish.has_own_lease);
        let is_watched = |hold: &Hold| hold.wish.options.progress_timeout.is_some();
        let has_expired_stuck = |hold: &Hold| {
            // If it was lost in an earlier hang, the session has had a new lease since.
            is_watched(hold)
                && hold.promised_until > since
                && hold.cell.lacks_progress()
                && hold.cell.lost() == Some(LossCause::Expired)
        };
        // A renewal that was under way may be repeated on an unreliable network.
        if now.since(since) <= PROGRESS_TIMEOUT + self.processes[process].ttl
            || !self.plan.is_punctual()
        {
            return;
        }
        let ends_whole =
            self.processes[process].pool.is_none() && of_session().any(has_expired_stuck);
        let survivor =
            of_session().find(|hold| hold.is_valid(now) && (ends_whole || is_watched(hold)));
        let survivor = survivor.map(|hold| (hold.op, hold.is_in_side_session));
        if ends_whole {
            self.judge.count("stuck session");
        }
        let details =
            format_args!("the survivor, and whether it is in a side session: {survivor:?}");
        self.judge.demand(survivor.is_none(), Rule::SessionEndsWhole, details);
    }

    pub(super) fn judge_close(&mut self, process: usize, result: Result<(), Failure>) {
        let now = self.sim.now;
        let survives =
            self.holds_of(process).any(|hold| !hold.wish.has_own_lease && hold.is_valid(now));
        self.judge.demand(
            !survives,
            Rule::SessionEndsWhole,
            format_args!("a hold outlasts a close"),
        );
        if let Err(failure) = result {
            let has_reason = !self.plan.is_punctual();
            return self.judge.demand(
                has_reason,
                Rule::NoNeedlessFailure,
                format_args!("{failure}"),
            );
        }
        self.judge.count("confirmed close");
        let (leases, _) = self.sim.authority.state.sessions(LeaseId(0), 256);
        let left = leases.iter().find(|lease| {
            let blocks_others = lease.holds + lease.waits > 0;
            lease.label == label(process)
                && blocks_others
                && !self.may_outlast_close(process, lease.lease)
        });
        self.judge.demand(left.is_none(), Rule::CloseIsFinal, format_args!("{left:?}"));
    }

    fn may_outlast_close(&self, process: usize, lease: LeaseId) -> bool {
        let authority = &self.sim.authority;
        let is_forced = authority.state.walk_forced().any(|(.., forced)| forced == lease);
        let known = &self.processes[process].leases;
        // An expired lease ends by itself, and takes the results of its requests with it.
        let has_expired = |lease: &LeaseId| {
            let until = known.get(lease).map(|cell| cell.valid_until());
            until.is_some_and(|until| BootTime(0) < until && until <= self.sim.now)
        };
        // So does one that is lost together with such a lease of its session. Its wait may have been
        // granted since, of which the program does not hear.
        let only_waits = authority.state.holds(lease).is_some_and(|claims| {
            claims.holds.iter().all(|held| !self.judge.reported.contains(&held.token))
        });
        let is_troubled = !self.plan.is_punctual() || self.processes[process].has_hung;
        let may_be_lost_early = known.get(&lease).is_some_and(|cell| cell.was_seen_expired())
            || only_waits && is_troubled && known.keys().any(has_expired);
        let is_own = authority.state.lease(lease).is_some_and(|lease| lease.own_lease());
        let may_be_unheard_of = is_own
            && !known.contains_key(&lease)
            && !self.plan.is_punctual()
            && known.keys().any(has_expired);
        // Only the close of a client ends the holds that have leases of their own.
        let core = &self.sim.clients[process].core;
        let is_still_wanted = is_own
            && matches!(self.processes[process].life, Life::ClosingSession { .. })
            && core.leases.any(|own| own.id() == Some(lease) && own.has_holds());
        // A lock-delay may still hold the release of another key back.
        let is_in_use = self.judge.lingering.contains(&lease)
            && authority.state.holds(lease).is_some_and(|claims| {
                claims.waits.is_empty()
                    && claims.holds.iter().any(|held| self.judge.is_unawaited(held.token))
            });
        has_expired(&lease)
            || is_in_use
            || may_be_lost_early
            || may_be_unheard_of
            || is_still_wanted
            || self.judge.handed_over.contains(&lease)
            || is_own && is_forced
            || authority.is_shortened(lease)
    }
}
