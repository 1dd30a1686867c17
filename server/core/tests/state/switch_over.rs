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
    let (lease, secret) = (plain::opened(&open(state, 5_000)), Secret::default());
    let caller = Caller { lease, secret, number: Number(1), floor: Number(0), acks: Vec::new() };
    let wants = keys.bytes().map(|key| Want { key: vec![key], mode, limit: 0, reentrant: false });
    let (wants, value) = (wants.collect(), Vec::new());
    apply(state, &Command::AcquireAll { caller, wants, own: None, value, wait_ms: 9, delay_ms: 0 });
    lease
}

/// Asks the first holder of the key `k`.
fn switch(state: &mut State, successor: LeaseId) -> &'static str {
    let (key, token, who, why) = (b"k".to_vec(), Token(1), Vec::new(), Vec::new());
    let before = state.digest();
    let command = Command::SwitchOver { key, token, who, why, within_ms: 1, successor };
    let name = outcome_name(&apply(state, &command));
    assert!(name == "changed" || state.digest() == before, "{name} has changed the state");
    assert_eq!(leasehold_core::invariants::check(state), Ok(()));
    through_snapshot(state).expect("a valid snapshot");
    name
}

#[test]
fn the_successor_is_next_and_the_others_keep_their_order_in_every_mix_of_waiters() {
    // A waiter for `ak` is dormant in the queue of `k` while `a` is held.
    let kinds = ["k", "ak", "kz"];
    for (mix, chosen) in (0..81).flat_map(|mix| (0..4).map(move |chosen| (mix, chosen))) {
        let mut state = begun(Level::V2);
        let [holder, _] = ["k", "a"].map(|key| ask(&mut state, key, Mode::EXCLUSIVE));
        let keys = [1, 3, 9, 27].map(|digit| kinds[mix / digit % 3]);
        let mut waiters = keys.map(|keys| ask(&mut state, keys, Mode::EXCLUSIVE)).to_vec();
        let successor = waiters.remove(chosen);
        if keys[chosen] != "k" {
            assert_eq!(switch(&mut state, successor), "bad_combination");
            continue;
        }
        assert_eq!(switch(&mut state, successor), "changed");
        assert!(state.key_info(b"k").holders[0].asked.is_some());
        apply(&mut state, &Command::Expire { lease: holder });
        assert_eq!(switch(&mut state, successor), "changed", "a retry");
        assert_eq!(switch(&mut state, waiters[0]), "not_owner");
        let info = state.key_info(b"k");
        assert_eq!((info.holders[0].lease, &info.holders[0].asked), (successor, &None));
        assert_eq!(info.waiters.iter().map(|it| it.lease).collect::<Vec<_>>(), waiters);
    }
}

#[test]
fn it_needs_the_new_rules_an_exclusive_holder_and_a_waiter_near_the_front() {
    for (level, mode, ahead, expected) in [
        (Level::V1, Mode::EXCLUSIVE, 0, "not_ready"),
        (Level::V2, Mode::SHARED, 0, "bad_combination"),
        (Level::V2, Mode::EXCLUSIVE, PAGE_LEN_MAX - 1, "changed"),
        (Level::V2, Mode::EXCLUSIVE, PAGE_LEN_MAX, "not_queued"),
    ] {
        let mut state = begun(level);
        let mut last = ask(&mut state, "k", mode);
        for _ in 0..=ahead {
            last = ask(&mut state, "k", Mode::EXCLUSIVE);
        }
        assert_eq!(switch(&mut state, last), expected);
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
