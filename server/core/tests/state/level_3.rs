//! What `Level::V3` adds: a counter that can be raised, long minimum holds, and limits that a restore brings back.

use leasehold_core::snapshot::{Decoder, Encoder};
use leasehold_core::{Batch, State};
use leasehold_protocol::command::{Caller, Command, Level, Limit, OwnLease, Want};
use leasehold_protocol::ids::{Mode, Number, Secret, ShardId, Token};
use leasehold_protocol::limits::{MIN_HOLD_MS_MAX, TTL_MS_MAX};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::quarantine::{Closure, Quarantine};

use crate::common::{outcome_name, through_snapshot};

const SECRET: Secret = Secret([1; 16]);

fn apply(state: &mut State, command: &Command) -> Outcome {
    let outcome = state.apply(0, command, &mut Vec::new());
    assert_eq!(through_snapshot(state).expect("it is read back").digest(), state.digest());
    outcome
}

fn begun(level: Level) -> State {
    let mut state = State::new(ShardId(0));
    apply(&mut state, &Command::Begin { token_base: Token(100) });
    apply(&mut state, &Command::Upgrade { to: level });
    state
}

/// Asks in a new session, for a lock or for one permit of `limit`.
fn take(state: &mut State, key: &str, limit: u32, own_ttl_ms: Option<u32>) -> Outcome {
    let open = Command::Open { ttl_ms: 5_000, secret: SECRET, label: Vec::new() };
    let Outcome::Opened { lease, .. } = apply(state, &open) else { panic!("no session") };
    let mode = if limit == 0 { Mode::EXCLUSIVE } else { Mode::permits(1) };
    let acquire = Command::AcquireAll {
        caller: Caller {
            lease,
            secret: SECRET,
            number: Number(1),
            floor: Number(0),
            acks: Vec::new(),
        },
        wants: vec![Want { key: key.into(), mode, limit, reentrant: false }],
        own: own_ttl_ms.map(|ttl_ms| OwnLease { ttl_ms, secret: SECRET }),
        value: Vec::new(),
        wait_ms: 0,
        delay_ms: 0,
    };
    apply(state, &acquire)
}

/// Returns how many more workers that state a capacity of 3 get a permit.
fn workers(state: &mut State) -> usize {
    (0..9).take_while(|_| outcome_name(&take(state, "pool", 3, None)) == "granted").count()
}

fn resize(state: &mut State, limit: u32) {
    apply(state, &Command::SetLimit { key: "pool".into(), limit, who: Vec::new() });
}

fn backup(state: &State) -> State {
    let mut decoder = Decoder::redacted();
    Encoder::redacted(state).for_each(|chunk| decoder.feed(&chunk).expect("a valid chunk"));
    decoder.finish().expect("a whole state")
}

#[test]
fn the_counter_only_rises() {
    for (case, level, to, expected, next) in [
        ("above", Level::V3, 500, "changed", 501),
        ("below", Level::V3, 50, "changed", 101),
        ("at the end of the range", Level::V3, i64::MAX as u64, "tokens_exhausted", 101),
        ("under the old rules", Level::V2, 500, "not_ready", 101),
    ] {
        let mut state = begun(level);
        assert_eq!(
            outcome_name(&apply(&mut state, &Command::RaiseTokens { to: Token(to) })),
            expected,
            "{case}"
        );
        let Outcome::Granted(grant) = take(&mut state, "k", 0, None) else { panic!("{case}") };
        assert_eq!(grant.token, Token(next), "{case}");
    }
}

#[test]
fn only_the_lease_of_a_hold_may_last_a_day_and_it_lengthens_no_quarantine() {
    for (level, ttl_ms, expected) in [
        (Level::V2, TTL_MS_MAX + 1, "ttl_out_of_range"),
        (Level::V3, MIN_HOLD_MS_MAX, "granted"),
        (Level::V3, MIN_HOLD_MS_MAX + 1, "ttl_out_of_range"),
    ] {
        let mut state = begun(level);
        assert_eq!(outcome_name(&take(&mut state, "k", 0, Some(ttl_ms))), expected, "{ttl_ms}");
        let open = Command::Open { ttl_ms, secret: SECRET, label: Vec::new() };
        assert_eq!(outcome_name(&apply(&mut state, &open)), "ttl_out_of_range");
        assert_eq!(state.contents().ttl_ms_max, 5_000);
        assert_eq!(
            (backup(&state).level(), backup(&state).contents().ttl_ms_max),
            (Level::V1, 5_000)
        );
    }
}

#[test]
fn the_backup_of_a_closed_cluster_asks_only_for_its_wait() {
    let quarantine_ms = Quarantine { closure: Some(Closure::Empty), wait_ms: 5_005 }.encode();
    let begin = Command::BeginRestored {
        token_base: Token(1),
        lease_base: 0,
        revision_base: 0,
        quarantine_ms,
    };
    let mut state = State::new(ShardId(0));
    apply(&mut state, &begin);
    assert_eq!(backup(&state).contents().ttl_ms_max, 5_005);
}

#[test]
fn a_limit_from_a_backup_applies_unless_an_operator_has_set_a_newer_one() {
    let mut old = begun(Level::V3);
    take(&mut old, "pool", 3, None);
    resize(&mut old, 1);
    assert_eq!(backup(&old).level(), Level::V2, "the last release reads that");
    let [limit] = backup(&old).limits().try_into().unwrap();
    let restore = Command::RestoreLimit(limit);

    for (case, holders, newer, further_workers) in
        [("in the quarantine", 0, None, 1), ("late", 1, None, 0), ("after a change", 1, Some(5), 4)]
    {
        let mut state = begun(Level::V3);
        for _ in 0..holders {
            take(&mut state, "pool", 3, None);
        }
        newer.inspect(|limit| resize(&mut state, *limit));
        assert_eq!(outcome_name(&apply(&mut state, &restore)), "changed", "{case}");
        assert_eq!(workers(&mut state), further_workers, "{case}");
    }
    assert_eq!(outcome_name(&apply(&mut begun(Level::V2), &restore)), "not_ready");
}

#[test]
fn a_malformed_limit_is_refused() {
    for (limit, replaced) in [(0, vec![3]), (1, vec![0]), (1, vec![3, 3]), (1, vec![4, 3])] {
        let mut state = begun(Level::V3);
        let outcome = apply(
            &mut state,
            &Command::RestoreLimit(Limit { key: "pool".into(), limit, replaced }),
        );
        assert!(
            matches!(outcome, Outcome::Refused { .. }) && state.limits().is_empty(),
            "{outcome:?}"
        );
    }
}

#[test]
fn what_the_last_release_cannot_apply_has_a_version_that_it_refuses() {
    let version = |commands| Batch { wall_ms: 0, commands }.encode()[0];
    let (to_2, to_3) = (Command::Upgrade { to: Level::V2 }, Command::Upgrade { to: Level::V3 });
    assert_eq!(version(vec![to_2.clone()]), 5);
    assert_eq!(version(vec![to_3, to_2]), 6);
    assert_eq!(version(vec![Command::RaiseTokens { to: Token(1) }]), 6);
    let version = |level| Encoder::new(&begun(level)).next().unwrap()[8];
    assert_eq!([Level::V2, Level::V3].map(version), [5, 6]);
}
