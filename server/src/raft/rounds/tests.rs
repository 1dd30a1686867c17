//! Which answer confirms which number: the rules of docs/contributing/PROOFS.md#renewal-a-read-index-round, one by one.

use std::cell::Cell;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::*;

/// Ticks without a sign of a majority after which there is none: 300 ms.
const SILENT_TICKS: u32 = 10;
/// Ticks of a pause: 2 s.
const PAUSE_TICKS: u32 = 67;

const ME: Leadership = Leadership { term: 3, node: NodeId(1) };

fn vote(term: u64, node: u64, committed: bool) -> Vote {
    Vote { leader_id: LeaderId { term, node_id: node }, committed }
}

fn at(leadership: Leadership, index: u64) -> LogId {
    LogId::new(leadership.leader_id(), index)
}

fn voters(sets: &[&[u64]]) -> Vec<BTreeSet<u64>> {
    sets.iter().map(|set| set.iter().copied().collect()).collect()
}

fn rounds(recovered: Option<&Vote>) -> Rc<Rounds> {
    Rounds::new(NodeId(1), Timings::default(), recovered)
}

/// Node 1 leads in term 3 with these sets of voters.
fn leading(sets: &[&[u64]]) -> Rc<Rounds> {
    let rounds = rounds(None);
    rounds.set_voters(voters(sets));
    rounds.asked(&vote(3, 1, false));
    rounds.asked(&vote(3, 1, true));
    rounds.applied(&at(ME, 1));
    assert_eq!(rounds.leadership(), Some(ME));
    rounds
}

/// A confirmation under way.
struct Confirm(LocalBoxFuture<'static, Result<(), Unconfirmed>>);

impl Confirm {
    fn new(rounds: &Rc<Rounds>) -> Self {
        let rounds = rounds.clone();
        let mut this = Self(async move { rounds.confirm(ME, true).await }.boxed_local());
        assert_eq!(this.poll(), None, "nothing was accepted yet");
        this
    }

    fn poll(&mut self) -> Option<Result<(), Unconfirmed>> {
        (&mut self.0).now_or_never()
    }
}

fn frame(rounds: &Rc<Rounds>, target: u64) -> Rc<Stamp> {
    rounds.stamp(target, &vote(3, 1, true), None)
}

#[test]
fn an_answer_credits_what_was_current_when_its_frame_was_handed_over() {
    let rounds = leading(&[&[1, 2, 3]]);
    let early = frame(&rounds, 2);
    assert!(early.hand_over());
    let mut renewal = Confirm::new(&rounds);
    early.accepted();
    assert_eq!(renewal.poll(), None, "the frame went out before the renewal came");

    // Queued before it, but handed to the kernel after it.
    let queued = frame(&rounds, 3);
    let mut later = Confirm::new(&rounds);
    assert!(queued.hand_over());
    queued.accepted();
    assert_eq!(renewal.poll(), Some(Ok(())), "node 3 and the leader are a quorum");
    assert_eq!(later.poll(), Some(Ok(())), "one round serves everybody who waits");
}

#[test]
fn an_early_answer_never_serves_a_later_number() {
    let rounds = leading(&[&[1, 2, 3]]);
    let frames: Vec<_> = [2, 3, 2, 3].map(|target| frame(&rounds, target)).into();
    assert!(frames.iter().all(|frame| frame.hand_over()));
    let mut renewal = Confirm::new(&rounds);
    for frame in &frames {
        frame.accepted();
    }
    assert_eq!(renewal.poll(), None);
    assert!(rounds.wanted().now_or_never().is_some(), "a round of its own is needed");
}

#[test]
fn an_answer_counts_once_and_only_after_the_hand_over() {
    let rounds = leading(&[&[1, 2, 3]]);
    let never_sent = frame(&rounds, 2);
    let mut renewal = Confirm::new(&rounds);
    never_sent.accepted();
    assert_eq!(renewal.poll(), None);
    let sent = frame(&rounds, 2);
    assert!(sent.hand_over());
    sent.accepted();
    assert_eq!(renewal.poll(), Some(Ok(())));
    let mut next = Confirm::new(&rounds);
    sent.accepted();
    assert_eq!(next.poll(), None, "the same answer again");
}

#[test]
fn both_sets_of_a_joint_membership_must_agree() {
    let rounds = leading(&[&[1, 2, 3], &[3, 4, 5]]);
    let mut renewal = Confirm::new(&rounds);
    let accept = |target| {
        let frame = frame(&rounds, target);
        assert!(frame.hand_over());
        frame.accepted();
    };
    accept(2);
    assert_eq!(renewal.poll(), None, "the leader is in the old set only");
    accept(4);
    assert_eq!(renewal.poll(), None);
    accept(5);
    assert_eq!(renewal.poll(), Some(Ok(())));
    // A change of the membership counts at once.
    let mut next = Confirm::new(&rounds);
    accept(2);
    assert_eq!(next.poll(), None);
    rounds.set_voters(voters(&[&[1, 2, 3]]));
    assert_eq!(next.poll(), Some(Ok(())));
}

#[test]
fn a_leader_that_is_no_voter_does_not_count_itself() {
    let rounds = leading(&[&[2, 3]]);
    let mut renewal = Confirm::new(&rounds);
    for target in [2, 3] {
        assert_eq!(renewal.poll(), None);
        let frame = frame(&rounds, target);
        assert!(frame.hand_over());
        frame.accepted();
    }
    assert_eq!(renewal.poll(), Some(Ok(())));
}

#[test]
fn a_vote_for_another_ends_everything_at_once() {
    let rounds = leading(&[&[1, 2, 3]]);
    let mut renewal = Confirm::new(&rounds);
    let queued = frame(&rounds, 2);
    let sent = frame(&rounds, 3);
    assert!(sent.hand_over());
    rounds.asked(&vote(4, 2, false));
    assert_eq!(rounds.leadership(), None);
    assert_eq!(renewal.poll(), Some(Err(Unconfirmed::Ended)));
    assert!(!queued.hand_over(), "frames of a past leadership are not sent");
    sent.accepted();
    assert_eq!(rounds.confirm(ME, true).now_or_never(), Some(Err(Unconfirmed::Ended)));

    // The same node leads again: nothing of before counts.
    rounds.asked(&vote(5, 1, true));
    let again = Leadership { term: 5, ..ME };
    assert_eq!(
        rounds.confirm(again, true).now_or_never(),
        Some(Err(Unconfirmed::Ended)),
        "nothing is applied"
    );
    rounds.applied(&at(again, 2));
    let mut confirm = rounds.confirm(again, true).boxed_local();
    assert_eq!((&mut confirm).now_or_never(), None);
    sent.accepted();
    assert!(!queued.hand_over());
    assert_eq!((&mut confirm).now_or_never(), None);
}

#[test]
fn a_recovered_vote_is_no_leadership() {
    let rounds = rounds(Some(&vote(3, 1, true)));
    rounds.set_voters(voters(&[&[1]]));
    rounds.applied(&at(ME, 1));
    assert_eq!(rounds.leadership(), None, "it was given in an earlier life");
    assert_eq!(rounds.confirm(ME, true).now_or_never(), Some(Err(Unconfirmed::Ended)));
}

#[test]
fn a_single_voter_confirms_itself() {
    let rounds = leading(&[&[1]]);
    assert_eq!(rounds.confirm(ME, true).now_or_never(), Some(Ok(())));
}

#[test]
fn a_round_is_wanted_until_every_voter_is_asked() {
    let rounds = leading(&[&[1, 2, 3]]);
    assert!(rounds.wanted().now_or_never().is_none(), "nobody waits");
    let queued = frame(&rounds, 2);
    let renewal = Confirm::new(&rounds);
    assert_eq!(
        rounds.wanted().now_or_never(),
        Some(1),
        "node 2 may be silent: node 3 is asked too"
    );
    let other = frame(&rounds, 3);
    assert!(rounds.wanted().now_or_never().is_none(), "both queued frames will serve");
    assert!(queued.hand_over() && other.hand_over());
    assert!(rounds.wanted().now_or_never().is_none(), "they are under way");
    let later = Confirm::new(&rounds);
    assert_eq!(rounds.wanted().now_or_never(), Some(2));
    // A dropped frame has asked nobody.
    let (kept, dropped) = (frame(&rounds, 2), frame(&rounds, 3));
    assert!(rounds.wanted().now_or_never().is_none());
    drop(dropped);
    assert_eq!(rounds.wanted().now_or_never(), Some(2));
    drop((kept, renewal, later));
    assert!(rounds.wanted().now_or_never().is_none(), "whoever gave up does not count");
}

/// Ticks until there is no majority, and returns the number of ticks.
fn ticks_until_alone(rounds: &Rounds) -> u32 {
    (1..100)
        .find(|_| {
            rounds.tick();
            !rounds.has_majority()
        })
        .expect("nobody answers")
}

#[test]
fn a_leader_that_nobody_answers_has_no_majority_until_somebody_does() {
    let rounds = leading(&[&[1, 2, 3]]);
    let mut patient = Confirm::new(&rounds);
    let mut hasty = Box::pin(rounds.confirm(ME, false));
    assert_eq!((&mut hasty).now_or_never(), None);
    assert_eq!(ticks_until_alone(&rounds), SILENT_TICKS);
    assert_eq!(hasty.now_or_never(), Some(Err(Unconfirmed::NoMajority)));
    assert_eq!(rounds.confirm(ME, false).now_or_never(), Some(Err(Unconfirmed::NoMajority)));
    assert_eq!(patient.poll(), None, "it waits for the majority to come back");
    assert_eq!(rounds.leadership(), Some(ME), "it may come back");
    let frame = frame(&rounds, 2);
    assert!(frame.hand_over());
    frame.accepted();
    assert!(rounds.has_majority(), "at once, not at the next tick");
    assert_eq!(patient.poll(), Some(Ok(())));
    assert_eq!(ticks_until_alone(&rounds), SILENT_TICKS + 1, "the first tick saw the answer");
}

#[test]
fn a_leader_of_many_voters_without_a_majority_is_silent_by_turns() {
    for (set, pauses) in [(&[1, 2, 3][..], false), (&[1, 2, 3, 4, 5], true)] {
        let rounds = leading(&[set]);
        assert!(!rounds.pauses_heartbeats());
        ticks_until_alone(&rounds);
        for silent in [true, false, true] {
            for _ in 0..PAUSE_TICKS {
                assert_eq!(rounds.pauses_heartbeats(), silent && pauses);
                rounds.tick();
            }
        }
        rounds.asked(&vote(4, 2, true));
        ticks_until_alone(&rounds);
        assert!(!rounds.pauses_heartbeats(), "it follows");
    }
}

#[test]
fn answers_that_come_late_but_steadily_are_a_majority() {
    const LATE: usize = 2 * SILENT_TICKS as usize;
    let rounds = leading(&[&[1, 2, 3]]);
    let mut under_way = std::collections::VecDeque::new();
    for tick in 0..10 * LATE {
        let frame = frame(&rounds, 3);
        assert!(frame.hand_over());
        under_way.push_back(frame);
        if under_way.len() > LATE {
            under_way.pop_front().expect("just pushed").accepted();
        }
        rounds.tick();
        assert!(rounds.has_majority() || tick <= LATE, "the answer to the second frame");
    }
}

#[test]
fn a_follower_knows_a_majority_as_long_as_it_hears_its_leader() {
    let rounds = rounds(None);
    rounds.set_voters(voters(&[&[1, 2, 3]]));
    rounds.asked(&vote(3, 2, true));
    for _ in 0..3 * SILENT_TICKS {
        rounds.heard(&vote(3, 2, true));
        rounds.tick();
        assert!(rounds.has_majority());
    }
    assert_eq!(ticks_until_alone(&rounds), SILENT_TICKS);
    rounds.heard(&vote(2, 3, true));
    assert!(!rounds.has_majority() && !rounds.has_leader(), "a deposed leader is no sign");
    rounds.heard(&vote(3, 2, true));
    assert!(rounds.has_majority() && rounds.has_leader(), "at once, not at the next tick");
    ticks_until_alone(&rounds);
    rounds.asked(&vote(4, 3, true));
    assert!(rounds.has_majority(), "another leader was elected");
}

#[test]
fn a_single_voter_is_its_own_majority() {
    let rounds = leading(&[&[1]]);
    for _ in 0..3 * SILENT_TICKS {
        rounds.tick();
        assert!(rounds.has_majority());
    }
}

#[test]
fn a_change_of_leadership_is_announced_once() {
    let rounds = rounds(None);
    let seen = Cell::new(rounds.changed().version());
    let changed = || seen.replace(rounds.changed().version()) != rounds.changed().version();
    rounds.set_voters(voters(&[&[1]]));
    rounds.asked(&vote(3, 1, true));
    assert!(changed());
    rounds.applied(&at(ME, 1));
    assert!(changed());
    rounds.applied(&at(ME, 1));
    rounds.asked(&vote(3, 1, true));
    assert!(!changed());
}

#[test]
fn a_failed_wal_ends_leadership_for_good() {
    let rounds = leading(&[&[1, 2, 3]]);
    let mut renewal = Confirm::new(&rounds);
    let sent = frame(&rounds, 2);
    assert!(sent.hand_over());
    rounds.fail();
    assert_eq!(renewal.poll(), Some(Err(Unconfirmed::Ended)));
    sent.accepted();
    assert_eq!(rounds.leadership(), None);
    rounds.asked(&vote(9, 1, true));
    rounds.applied(&at(Leadership { term: 9, ..ME }, 2));
    assert_eq!(rounds.leadership(), None);
}

#[test]
fn what_a_follower_may_have_told_its_client_is_applied_first() {
    let rounds = leading(&[&[1, 2, 3]]);
    let mut before = Confirm::new(&rounds);
    let frame = rounds.stamp(2, &vote(3, 1, true), Some(&at(ME, 7)));
    let mut after = Confirm::new(&rounds);
    assert!(frame.hand_over());
    frame.accepted();
    assert_eq!(before.poll(), Some(Ok(())), "nothing was announced when it came");
    rounds.applied(&at(ME, 6));
    assert_eq!(after.poll(), None, "node 2 may have applied entry 7 and said so");
    rounds.applied(&at(ME, 7));
    assert_eq!(after.poll(), Some(Ok(())));

    // Nothing is left waiting when the leadership ends.
    let _announced = rounds.stamp(2, &vote(3, 1, true), Some(&at(ME, 9)));
    let mut last = Confirm::new(&rounds);
    let frame = rounds.stamp(3, &vote(3, 1, true), None);
    assert!(frame.hand_over());
    frame.accepted();
    assert_eq!(last.poll(), None);
    rounds.asked(&vote(4, 2, false));
    assert_eq!(last.poll(), Some(Err(Unconfirmed::Ended)));
}
