//! With the default times a tick is 30 ms, and a leader may be silent for 5 ticks.

use super::*;

const ALLOWED: u32 = 5;

/// A node that follows a leader.
fn following() -> Silence {
    let mut silence = Silence::new(Timings::default());
    silence.voted(true);
    silence
}

/// Lets ticks pass, the last of them with a sign of the leader.
fn hear_after(silence: &mut Silence, ticks: u32) {
    (1..ticks).for_each(|_| silence.tick(false, false));
    silence.tick(true, false);
}

/// Ticks until this node would look for another leader.
fn waits(silence: &mut Silence) -> u32 {
    (1..1_000)
        .find(|_| {
            silence.tick(false, false);
            silence.waited_enough()
        })
        .expect("it does not wait for ever")
}

#[test]
fn a_silent_leader_is_given_up_after_the_configured_time() {
    let mut silence = following();
    assert!(silence.has_leader() && silence.has_majority());
    assert_eq!(waits(&mut silence), ALLOWED);
    assert!(!silence.has_leader(), "it would vote for another one now");
    assert_eq!(waits(&mut silence), ALLOWED, "it tries again as often");
}

#[test]
fn a_node_without_a_leader_does_not_wait_when_it_starts() {
    let mut silence = Silence::new(Timings::default());
    assert!(!silence.has_leader());
    assert!(silence.waited_enough() && !silence.waited_enough());
}

#[test]
fn silences_that_end_by_themselves_are_allowed_for_and_then_forgotten() {
    for usual in [4, 8, 20] {
        let mut silence = following();
        for _ in 0..10 {
            hear_after(&mut silence, usual);
            assert!(silence.has_majority());
        }
        let longer = waits(&mut { silence });
        assert!(longer > usual && longer <= usual * 2, "{usual} are usual, {longer} allowed");
        (0..1_000).for_each(|_| silence.tick(true, false));
        assert_eq!(waits(&mut silence), ALLOWED, "the hardware is fast again");
    }
    let mut silence = following();
    hear_after(&mut silence, 100);
    assert_eq!(waits(&mut silence), ALLOWED, "that was a failure, not a slow link");
}

/// After a network fault, a leader may reach a follower once, and then again only after a while.
#[test]
fn a_single_silence_shows_nothing() {
    let mut silence = following();
    hear_after(&mut silence, 20);
    assert_eq!(waits(&mut { silence }), ALLOWED);
    hear_after(&mut silence, 20);
    assert!(waits(&mut silence) > 20);
}

#[test]
fn two_outages_do_not_delay_the_next_election() {
    let mut leader = following();
    let mut fast = Silence::new(Timings::FAST);
    fast.voted(true);
    for _ in 0..2 {
        hear_after(&mut leader, 20);
        leader.deposed();
        // Longer than the shortest TTL.
        hear_after(&mut fast, 40);
    }
    assert_eq!([waits(&mut leader), waits(&mut fast)], [ALLOWED; 2]);
}

/// As of a busy machine that stops for a moment every second.
#[test]
fn pauses_that_return_are_allowed_for() {
    let mut silence = following();
    for round in 0..20 {
        for _ in 0..9 {
            silence.tick(false, false);
            assert!(round < 2 || silence.has_leader(), "round {round}");
        }
        (0..25).for_each(|_| silence.tick(true, false));
    }
}

#[test]
fn elections_without_a_result_are_further_and_further_apart() {
    let mut silence = following();
    let mut before = waits(&mut silence);
    for _ in 0..4 {
        silence.voted(false);
        assert!(!silence.has_leader(), "a candidate is no leader");
        let next = waits(&mut silence);
        assert_eq!(next, 2 * before);
        before = next;
    }
    (0..9).for_each(|_| silence.voted(false));
    assert!(waits(&mut silence) * 30 <= 4_000 + 30, "there is a limit");
    silence.voted(true);
    assert_eq!(waits(&mut silence), ALLOWED);
}

#[test]
fn a_node_that_waits_for_its_own_disk_does_not_blame_the_leader() {
    let mut silence = following();
    (0..100).for_each(|_| silence.tick(false, true));
    assert!(!silence.waited_enough() && !silence.has_leader());
    assert_eq!(waits(&mut silence), ALLOWED);
}

/// Whoever still hears a leader without a majority must miss it for long enough to vote for another.
#[test]
fn a_pause_is_longer_than_any_silence_that_is_allowed() {
    for election_max_ms in [150, 2_500] {
        let election_max = Duration::from_millis(election_max_ms);
        let timings = Timings { election_max, ..Timings::default() };
        let mut leader = Silence::new(timings);
        leader.voted(true);
        let mut ticks_until = |pauses| {
            (1..10_000)
                .find(|_| {
                    leader.tick(false, false);
                    leader.is_pause() == pauses
                })
                .expect("it sends and pauses by turns")
        };
        ticks_until(true);
        let pause = ticks_until(false);
        assert!(pause > 2 * timings.ticks(election_max), "{election_max:?}: {pause} ticks");
    }
}

/// A node that misses its leader and asks the others.
fn asking() -> Silence {
    let mut silence = following();
    waits(&mut silence);
    assert!(silence.asks());
    silence
}

#[test]
fn of_two_nodes_that_ask_at_once_one_goes_on() {
    let (mut first, mut second) = (asking(), asking());
    assert!(!first.consents(true) && second.consents(false));
    assert!(first.stands() && !second.stands());
    assert_eq!(waits(&mut second), ALLOWED, "the first gets the time that an election takes");
    // One that only waits for its turn gives way to everybody, one with a leader to nobody.
    let mut waiting = following();
    waits(&mut waiting);
    assert!(waiting.consents(true) && !waiting.asks());
    assert!(!following().consents(false));
}

/// While a voter does not answer, a candidate asks again and again. All these attempts may get their
/// answers at the same time.
#[test]
fn a_candidate_starts_one_election_however_often_it_asked() {
    let mut candidate = asking();
    waits(&mut candidate);
    assert!(candidate.asks() && candidate.elects());
    assert!(!candidate.elects());
    waits(&mut candidate);
    assert!(candidate.elects(), "the first one had no result");
    candidate.voted(false);
    assert!(!candidate.elects());
}

#[test]
fn a_candidate_that_nobody_elects_keeps_nobody_from_being_elected() {
    let mut hopeless = asking();
    assert!(!hopeless.consents(true));
    waits(&mut hopeless);
    assert!(hopeless.consents(true) && hopeless.asks());
    // Nor can one that asks again and again keep others from standing.
    let mut other = following();
    waits(&mut other);
    assert!(other.consents(false));
    for _ in 1..ALLOWED {
        other.tick(false, false);
        assert!(other.consents(false) && !other.waited_enough());
    }
    other.tick(false, false);
    assert!(other.waited_enough());
    assert!(other.consents(false) && other.asks(), "it gives way only once");
    assert!(other.consents(false) && other.elects());
}
