//! Switch-overs, and short TTLs: what the second level of rules adds for standbys.

use leasehold_core::State;
use leasehold_core::snapshot::{Decoder, Encoder};
use leasehold_protocol::command::{Caller, Command, Level, Want};
use leasehold_protocol::ids::{LeaseId, Mode, Number, Secret, ShardId, Token};
use leasehold_protocol::limits::PAGE_LEN_MAX;
use leasehold_protocol::outcome::Outcome;
use leasehold_testkit::plain;

use crate::common::{outcome_name, through_snapshot};

fn apply(state: &mut State, command: &Command) -> Outcome {
    state.apply(0, command, &mut Vec::new())
}

fn begun(level: Level) -> State {
    let mut state = State::new(ShardId(0));
    apply(&mut state, &Command::Begin { token_base: Token(0) });
    apply(&mut state, &Command::Upgrade { to: level });
    state
}

fn open(state: &mut State, ttl_ms: u32) -> Outcome {
    apply(state, &Command::Open { ttl_ms, secret: Secret::default(), label: Vec::new() })
}

/// Each letter is a key.
fn ask(state: &mut State, keys: &str, mode: Mode) -> LeaseId {
    let lease = plain::opened(&open(state, 5_000));
    let secret = Secret::default();
    let caller = Caller { lease, secret, number: Number(1), floor: Number(0), acks: Vec::new() };
    let wants = keys.bytes().map(|key| Want { key: vec![key], mode, limit: 0, reentrant: false });
    let wants = wants.collect();
    let value = Vec::new();
    apply(state, &Command::AcquireAll { caller, wants, own: None, value, wait_ms: 9, delay_ms: 0 });
    lease
}

/// Asks the first holder of the key `k`.
fn switch(state: &mut State, successor: LeaseId) -> &'static str {
    let before = state.digest();
    let command = Command::SwitchOver {
        key: b"k".to_vec(),
        token: Token(1),
        who: Vec::new(),
        why: Vec::new(),
        within_ms: 1,
        successor,
    };
    let name = outcome_name(&apply(state, &command));
    assert!(name == "changed" || state.digest() == before, "{name} has changed the state");
    assert_eq!(leasehold_core::invariants::check(state), Ok(()));
    through_snapshot(state).expect("a valid snapshot");
    name
}

/// A waiter in the queue of `k`, while `a` and `k` are held and `z` is free.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Waiter {
    /// Wants only `k`.
    Single,
    /// Lacks the earlier key `a`, so others may pass in the queue of `k`.
    Dormant,
    /// Also wants the later key `z`, which has no effect on the queue of `k`.
    WithLaterKey,
}

impl Waiter {
    const ALL: [Self; 3] = [Self::Single, Self::Dormant, Self::WithLaterKey];

    fn keys(self) -> &'static str {
        match self {
            Self::Single => "k",
            Self::Dormant => "ak",
            Self::WithLaterKey => "kz",
        }
    }
}

fn every_queue_of_four() -> Vec<[Waiter; 4]> {
    let mut queues = Vec::new();
    for first in Waiter::ALL {
        for second in Waiter::ALL {
            for third in Waiter::ALL {
                queues.extend(Waiter::ALL.map(|fourth| [first, second, third, fourth]));
            }
        }
    }
    queues
}

/// Switches over to the waiter at the position `chosen`, and ends the holder's lease.
fn check_switch_over(queue: [Waiter; 4], chosen: usize) {
    let case = format!("position {chosen} of {queue:?}");
    let mut state = begun(Level::V2);
    let holder = ask(&mut state, "k", Mode::EXCLUSIVE);
    ask(&mut state, "a", Mode::EXCLUSIVE);
    let mut waiters = queue.map(|waiter| ask(&mut state, waiter.keys(), Mode::EXCLUSIVE)).to_vec();
    let successor = waiters.remove(chosen);

    // One release might not be enough for a successor that wants several keys.
    if queue[chosen] != Waiter::Single {
        assert_eq!(switch(&mut state, successor), "bad_combination", "{case}");
        return;
    }
    assert_eq!(switch(&mut state, successor), "changed", "{case}");
    assert!(state.key_info(b"k").holders[0].asked.is_some(), "{case}");

    apply(&mut state, &Command::Expire { lease: holder });
    assert_eq!(switch(&mut state, successor), "changed", "a retry, {case}");
    assert_eq!(switch(&mut state, waiters[0]), "not_owner", "{case}");
    let info = state.key_info(b"k");
    assert_eq!(info.holders[0].lease, successor, "{case}");
    assert_eq!(info.holders[0].asked, None, "{case}");
    let still_waiting: Vec<_> = info.waiters.iter().map(|waiter| waiter.lease).collect();
    assert_eq!(still_waiting, waiters, "{case}");
}

#[test]
fn the_successor_is_next_and_the_others_keep_their_order_in_every_mix_of_waiters() {
    for queue in every_queue_of_four() {
        for chosen in 0..queue.len() {
            check_switch_over(queue, chosen);
        }
    }
}

#[test]
fn it_needs_the_new_rules_an_exclusive_holder_and_a_waiter_near_the_front() {
    struct Case {
        name: &'static str,
        level: Level,
        holder_mode: Mode,
        waiters_ahead: u32,
        expected: &'static str,
    }
    let cases = [
        Case {
            name: "the old rules",
            level: Level::V1,
            holder_mode: Mode::EXCLUSIVE,
            waiters_ahead: 0,
            expected: "not_ready",
        },
        Case {
            name: "a shared holder",
            level: Level::V2,
            holder_mode: Mode::SHARED,
            waiters_ahead: 0,
            expected: "bad_combination",
        },
        Case {
            name: "the last waiter of the first page",
            level: Level::V2,
            holder_mode: Mode::EXCLUSIVE,
            waiters_ahead: PAGE_LEN_MAX - 1,
            expected: "changed",
        },
        Case {
            name: "a waiter beyond the first page",
            level: Level::V2,
            holder_mode: Mode::EXCLUSIVE,
            waiters_ahead: PAGE_LEN_MAX,
            expected: "not_queued",
        },
    ];
    for case in cases {
        let mut state = begun(case.level);
        ask(&mut state, "k", case.holder_mode);
        for _ in 0..case.waiters_ahead {
            ask(&mut state, "k", Mode::EXCLUSIVE);
        }
        let successor = ask(&mut state, "k", Mode::EXCLUSIVE);
        assert_eq!(switch(&mut state, successor), case.expected, "{}", case.name);
    }
}

#[test]
fn short_ttls_need_the_new_rules_but_their_backups_do_not() {
    assert_eq!(outcome_name(&open(&mut begun(Level::V1), 999)), "ttl_out_of_range");
    let mut state = begun(Level::V2);
    assert_eq!(outcome_name(&open(&mut state, 249)), "ttl_out_of_range");
    assert_eq!(outcome_name(&open(&mut state, 250)), "opened");
    assert_eq!(through_snapshot(&state).unwrap().contents().ttl_ms_max, 250);
    let mut backup = Decoder::redacted();
    Encoder::redacted(&state).for_each(|chunk| backup.feed(&chunk).unwrap());
    let restored = backup.finish().unwrap();
    assert_eq!((restored.level(), restored.contents().ttl_ms_max), (Level::V1, 1_000));
}
