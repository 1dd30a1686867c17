//! `State::size` against the memory that a state really takes (G9). Leaders compare that size with
//! a limit, so content of no kind may take much more than it counts for. And how often the usual
//! commands allocate.

use leasehold_core::{Batch, BatchView, Changes, State};
use leasehold_protocol::command::{Caller, Command, OwnLease, Want};
use leasehold_protocol::ids::{LeaseId, Mode, Number, Secret, ShardId, Token};
use leasehold_protocol::limits::{KEY_LEN_MAX, LABEL_LEN_MAX, VALUE_LEN_MAX};
use leasehold_protocol::outcome::Outcome;
use leasehold_testkit::allocations::{self, Counting};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const SECRET: Secret = Secret([1; 16]);
const COUNT: u64 = 4_000;

fn caller(lease: u64, number: u64) -> Caller {
    let (lease, number) = (LeaseId(lease), Number(number));
    Caller { lease, secret: SECRET, number, floor: Number(0), acks: vec![] }
}

fn open(label: Vec<u8>) -> Command {
    Command::Open { ttl_ms: 600_000, secret: SECRET, label }
}

/// An acquire with a mode, for the given keys.
fn acquire(caller: Caller, keys: &[Vec<u8>], mode: Mode, own: bool, value: Vec<u8>) -> Command {
    let reentrant = keys.len() == 1 && !own;
    let want = |key: &Vec<u8>| Want { key: key.clone(), mode, limit: 0, reentrant };
    let own = own.then_some(OwnLease { ttl_ms: 600_000, secret: SECRET });
    let wants = keys.iter().map(want).collect();
    Command::AcquireAll { caller, wants, own, value, wait_ms: 1, delay_ms: 0 }
}

fn key(n: u64) -> Vec<u8> {
    n.to_string().into_bytes()
}

/// Returns the size of a state after `COUNT` commands, and the memory that it takes.
fn fill(command: impl Fn(u64) -> Command) -> (usize, usize) {
    let mut events = Vec::with_capacity(256);
    let before = allocations::footprint();
    let mut state = State::new(ShardId(0));
    state.apply(0, &Command::Begin { token_base: Token(1) }, &mut events);
    for n in 1..=COUNT {
        let outcome = state.apply(0, &command(n), &mut events);
        assert!(!matches!(outcome, Outcome::Refused { .. }), "command {n}: {outcome:?}");
        events.clear();
    }
    (state.size(), allocations::footprint().wrapping_sub(before))
}

/// As `fill`, after a session has been opened for every number.
fn fill_sessions(command: impl Fn(u64) -> Command) -> (usize, usize) {
    fill(|n| match n {
        n if n <= COUNT / 2 => open(vec![]),
        n => command(n - COUNT / 2),
    })
}

#[test]
fn no_content_takes_much_more_memory_than_it_counts_for() {
    let (exclusive, shared) = (Mode::EXCLUSIVE, Mode::SHARED);
    let sized = [
        ("sessions", fill(|_| open(vec![]))),
        ("labels", fill(|_| open(vec![b'l'; LABEL_LEN_MAX]))),
        ("locks", fill_sessions(|n| acquire(caller(n, 1), &[key(n)], exclusive, false, vec![]))),
        (
            "values",
            fill_sessions(|n| {
                let mut key = key(n);
                key.resize(KEY_LEN_MAX, b'k');
                acquire(caller(n, 1), &[key], shared, false, vec![7; VALUE_LEN_MAX])
            }),
        ),
        (
            "own leases",
            fill(|n| match n {
                1 => open(vec![]),
                n => acquire(caller(1, 3 * n), &[key(n)], exclusive, true, vec![]),
            }),
        ),
        ("waiters", fill_sessions(|n| acquire(caller(n, 1), &[key(0)], exclusive, false, vec![]))),
        (
            "waiters for own leases",
            fill_sessions(|n| acquire(caller(n, 1), &[key(0)], exclusive, true, vec![])),
        ),
        ("readers", fill_sessions(|n| acquire(caller(n, 1), &[key(0)], shared, false, vec![]))),
        (
            "many keys",
            fill_sessions(|n| {
                let keys: Vec<_> = (0..64).map(|part| key(64 * n + part)).collect();
                acquire(caller(n, 1), &keys, exclusive, false, vec![])
            }),
        ),
        (
            "entries",
            fill(|n| match n {
                1 => open(vec![]),
                n => acquire(caller(1, 3 * n), &[key(0)], exclusive, false, vec![]),
            }),
        ),
        (
            "answers",
            fill(|n| match n {
                1 => open(vec![]),
                n => Command::Cancel { caller: caller(1, 3 * n), release_if_granted: true },
            }),
        ),
    ];
    for (what, (size, memory)) in &sized {
        println!("{what}: {memory} bytes, counted as {size}: {:.2}", *memory as f64 / *size as f64);
    }
    for (what, (size, memory)) in sized {
        assert!(memory < size + size / 4, "{what} take {memory} bytes and count for {size}");
    }
}

#[test]
fn a_session_with_a_lock_takes_less_than_700_bytes() {
    let lock = |n| acquire(caller(n, 1), &[key(n)], Mode::EXCLUSIVE, false, vec![]);
    let each = fill_sessions(lock).1 / (COUNT as usize / 2);
    assert!(each < 700, "{each} bytes");
}

/// Those are the key and its state. A release needs none, nor do the events.
#[test]
fn a_lock_costs_little_more_than_two_allocations() {
    const AT_ONCE: u64 = 100;
    const ROUNDS: u64 = 100;
    let mut commands = vec![Command::Begin { token_base: Token(0) }, open(b"worker".to_vec())];
    for first in (0..ROUNDS).map(|round| round * AT_ONCE) {
        let caller = |number| Caller { floor: Number(3 * first), ..caller(1, number) };
        commands.extend(
            (first..first + AT_ONCE)
                .map(|n| leasehold_testkit::plain::acquire(caller(3 * n + 1), key(n), vec![], 0)),
        );
        commands.extend((first..first + AT_ONCE).map(|n| Command::Release {
            caller: caller(3 * n + 3),
            key: key(n),
            token: Token(n + 1),
        }));
    }
    let bytes = Batch { wall_ms: 1, commands }.encode();
    let (mut state, mut changes) = (State::new(ShardId(0)), Changes::default());
    let before = allocations::of_thread();
    let batch = BatchView::of(&bytes).expect("valid");
    for command in batch.commands {
        let outcome = state.apply_archived(batch.grants_max, 1, command, &mut changes);
        assert!(!matches!(outcome, Outcome::Refused { .. }), "{outcome:?}");
    }
    let each = (allocations::of_thread() - before) as f64 / (ROUNDS * AT_ONCE) as f64;
    assert!(each < 2.5, "{each} allocations");
}

/// No limit holds a hand-over back, so it must not make the state larger.
#[test]
fn waiters_that_are_granted_do_not_enlarge_the_state() {
    const WAITERS: u64 = 1_000;
    let mut state = State::new(ShardId(0));
    let mut apply = |command| {
        let outcome = state.apply(0, &command, &mut Vec::new());
        assert!(!matches!(outcome, Outcome::Refused { .. }), "{command:?}: {outcome:?}");
        state.size()
    };
    apply(Command::Begin { token_base: Token(1) });
    for _ in 0..=WAITERS {
        apply(open(vec![]));
    }
    apply(acquire(caller(1, 1), &[key(0)], Mode::EXCLUSIVE, false, vec![]));
    let mut before = 0;
    for n in 2..=WAITERS + 1 {
        before = apply(acquire(caller(n, 1), &[key(0)], Mode::SHARED, n % 2 == 0, vec![]));
    }
    let after = apply(Command::Close { lease: LeaseId(1), secret: SECRET });
    assert!(after <= before, "{before} bytes became {after}");
}
