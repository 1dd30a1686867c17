//! Measures what commands and the work around them cost: `cargo bench -p leasehold-core`.
//!
//! Prints nanoseconds of processor time per operation, the best of several rounds, so that other
//! work on the machine has little influence. An argument selects the benchmarks whose name contains
//! it.

use std::hint::black_box;

use leasehold_core::snapshot::{Decoder, Encoder};
use leasehold_core::wheel::Wheel;
use leasehold_core::{Batch, BatchView, Changes, GRANTS_MAX, State, What};
use leasehold_protocol::codec;
use leasehold_protocol::command::{ArchivedCommand, Caller, Command};
use leasehold_protocol::ids::{LeaseId, Mode, Number, Secret, ShardId, Token};
use leasehold_protocol::outcome::Outcome;
use rustix::time::{ClockId, clock_gettime};

const SECRET: Secret = Secret([1; 16]);
const LEASES: u64 = 20_000;
const ROUNDS: usize = 9;

fn caller(lease: u64, number: u64) -> Caller {
    let floor = Number(number - 1);
    Caller { lease: LeaseId(lease), secret: SECRET, number: Number(number), floor, acks: vec![] }
}

fn acquire(lease: u64, number: u64, key: Vec<u8>, wait_ms: u32) -> Command {
    let (mode, own, value) = (Mode::EXCLUSIVE, None, b"10.0.0.1:8080".to_vec());
    Command::Acquire { caller: caller(lease, number), key, mode, own, value, wait_ms }
}

/// The release reserved by acquire `number`.
fn release(lease: u64, number: u64, key: Vec<u8>, token: Token) -> Command {
    Command::Release { caller: caller(lease, number + 2), key, token }
}

fn key(n: u64) -> Vec<u8> {
    format!("jobs/nightly/{n:06}").into_bytes()
}

/// Encodes a command and applies it, as a leader does.
fn apply(state: &mut State, command: &Command, events: &mut Changes) -> Outcome {
    apply_within(GRANTS_MAX, state, command, events)
}

fn apply_within(
    most: usize,
    state: &mut State,
    command: &Command,
    events: &mut Changes,
) -> Outcome {
    let archive = codec::encode(command);
    let command = rkyv::access::<ArchivedCommand, rkyv::rancor::Failure>(&archive);
    state.apply_archived(most, 0, command.expect("it was just encoded"), events)
}

/// `LEASES` sessions, each holding one key.
fn populated() -> State {
    let mut state = State::new(ShardId(0));
    let events = &mut Changes::default();
    apply(&mut state, &Command::Begin { token_base: Token(1 << 50) }, events);
    for lease in 1..=LEASES {
        let label = b"worker".to_vec();
        apply(&mut state, &Command::Open { ttl_ms: 15_000, secret: SECRET, label }, events);
        apply(&mut state, &acquire(lease, 1, key(lease), 0), events);
        events.clear();
    }
    state
}

fn report(name: &str, operations: u64, mut round: impl FnMut()) {
    if std::env::args().skip(1).any(|only| !only.starts_with('-') && !name.contains(&only)) {
        return;
    }
    let best = (0..ROUNDS)
        .map(|_| {
            let start_ns = cpu_ns();
            round();
            cpu_ns() - start_ns
        })
        .min()
        .expect("some rounds");
    println!("{:>9.0} ns  {name}", best as f64 / operations as f64);
}

/// Returns the processor time used by this thread.
fn cpu_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

fn token_of(outcome: &Outcome) -> Token {
    match outcome {
        Outcome::Granted(grant) => grant.token,
        other => panic!("{other:?}"),
    }
}

/// Acquires and releases free keys, each time another key by another of `sessions` sessions.
fn pairs(state: &mut State, number: &mut u64, sessions: u64) {
    let mut events = Changes::default();
    for n in 0..sessions {
        let lease = n * 7_919 % sessions + 1;
        let key = key(LEASES + lease);
        let outcome = apply(state, &acquire(lease, *number, key.clone(), 0), &mut events);
        let token = token_of(&outcome);
        apply(state, &release(lease, *number, key, token), &mut events);
        events.clear();
    }
    *number += 3;
}

/// Returns the token of the last grant among the events.
fn granted(events: &Changes) -> Token {
    let mut tokens = events.list.iter().rev().filter_map(|event| match event.what {
        What::Locked { token, .. } => Some(token),
        _ => None,
    });
    tokens.next().expect("a grant")
}

/// One key with 10,000 waiters: the holder releases and queues again.
struct HotKey {
    number: u64,
    turn: u64,
    token: Token,
}

impl HotKey {
    fn turns(&mut self, state: &mut State, turns: u64) {
        let mut events = Changes::default();
        for _ in 0..turns {
            let (round, lease) = (self.turn / 10_001, self.turn % 10_001 + 1);
            let number = self.number + 3 * round;
            let command = release(lease, number, b"hot".to_vec(), self.token);
            apply(state, &command, &mut events);
            self.token = granted(&events);
            let command = acquire(lease, number + 3, b"hot".to_vec(), 9);
            let outcome = apply(state, &command, &mut events);
            assert!(matches!(outcome, Outcome::Queued { position: 9_999, .. }), "{outcome:?}");
            events.clear();
            self.turn += 1;
        }
    }
}

fn main() {
    let mut state = populated();
    let mut number = 4;
    println!("{LEASES} sessions, {LEASES} held keys");
    report("building the commands of a pair", LEASES, || {
        for n in 0..LEASES {
            black_box(acquire(n, 4, key(n), 0));
            black_box(release(n, 4, key(n), Token(n)));
        }
    });
    report("acquire + release of a free key by one of all sessions", LEASES, || {
        pairs(&mut state, &mut number, LEASES);
    });
    report("acquire + release of a free key by one of 500 sessions", 500, || {
        pairs(&mut state, &mut number, 500);
    });

    let mut events = Changes::default();
    for lease in 1..=10_001 {
        apply(&mut state, &acquire(lease, number, b"hot".to_vec(), 9), &mut events);
    }
    let mut hot = HotKey { number, turn: 0, token: granted(&events) };
    report("release + hand-over + queue again, 10,000 waiters", 20_000, || {
        hot.turns(&mut state, 20_000);
    });

    let lease = 15_000;
    report("try-acquire that is refused", LEASES, || {
        for n in 0..LEASES {
            let outcome =
                apply(&mut state, &acquire(lease, number + 3 * n, key(n + 1), 0), &mut events);
            assert!(matches!(outcome, Outcome::Refused { .. }));
        }
        number += 3 * LEASES;
    });

    report("freezing a view", 1_000, || {
        for _ in 0..1_000 {
            black_box(Encoder::new(&state));
        }
    });
    let chunks: Vec<_> = Encoder::new(&state).collect();
    let len = chunks.len() as u64;
    report(&format!("encoding one of {len} chunks"), len, || {
        black_box(Encoder::new(&state).map(|chunk| chunk.len()).sum::<usize>());
    });
    let items = (state.leases_len() + state.keys_len()) as u64;
    let mut read = Vec::new();
    report(&format!("decoding one of {len} chunks"), len, || {
        let mut decoder = Decoder::new();
        for chunk in &chunks {
            decoder.feed(chunk).expect("good");
        }
        read.push(decoder);
    });
    report(&format!("checking one of {items} leases and keys of a snapshot"), items, || {
        black_box(read.pop().expect("one per round").finish().expect("good").digest());
    });

    number += 1_000_000;
    report("acquire + release while a view is frozen", LEASES, || {
        let frozen = Encoder::new(&state);
        pairs(&mut state, &mut number, LEASES);
        drop(frozen);
    });

    ending_a_lease();
    letting_readers_in();
    batches_and_wheel();
}

fn ending_a_lease() {
    const HOLDS: u64 = 4_000;
    let mut state = populated();
    let mut lease = LEASES;
    let mut events = Changes::default();
    report("opening a lease, granting it a hold, ending both with it", HOLDS, || {
        let open = Command::Open { ttl_ms: 15_000, secret: SECRET, label: b"many".to_vec() };
        apply(&mut state, &open, &mut events);
        lease += 1;
        for n in 0..HOLDS {
            apply(&mut state, &acquire(lease, 3 * n + 1, key(LEASES + n + 1), 0), &mut events);
        }
        apply(&mut state, &Command::Expire { lease: LeaseId(lease) }, &mut events);
        events.clear();
    });
}

/// A writer with 100,000 readers behind it releases the key.
fn letting_readers_in() {
    const READERS: u64 = 100_000;
    let waiting = || {
        let mut state = State::new(ShardId(0));
        let mut events = Changes::default();
        apply(&mut state, &Command::Begin { token_base: Token(1) }, &mut events);
        for lease in 1..=READERS + 1 {
            let open = Command::Open { ttl_ms: 15_000, secret: SECRET, label: b"reader".to_vec() };
            apply(&mut state, &open, &mut events);
            let mut command = acquire(lease, 1, b"read".to_vec(), 9);
            if let Command::Acquire { mode, .. } = &mut command
                && lease > 1
            {
                *mode = Mode::SHARED;
            }
            apply(&mut state, &command, &mut events);
            events.clear();
        }
        state
    };
    let writer = Command::Expire { lease: LeaseId(1) };
    for (name, grants_max) in [("one command", GRANTS_MAX), ("all at once", usize::MAX)] {
        let mut prepared: Vec<_> = (0..ROUNDS).map(|_| waiting()).collect();
        // Freeing a state is not part of it.
        let mut done = Vec::with_capacity(ROUNDS);
        report(&format!("letting 100,000 readers in: {name}"), 1, || {
            let mut state = prepared.pop().expect("one per round");
            let mut events = Changes::default();
            apply_within(grants_max, &mut state, &writer, &mut events);
            done.push((state, events));
        });
    }
}

fn batches_and_wheel() {
    let commands: Vec<_> = (0..256).map(|n| acquire(n + 1, 4, key(n), 0)).collect();
    let batch = Batch { wall_ms: 1, commands };
    let bytes = batch.encode();
    report("encoding a command of a batch", 256, || drop(black_box(batch.encode())));
    report("validating a command of a batch", 256, || drop(black_box(BatchView::of(&bytes))));

    report("wheel: insert, renew twice, fire", 1_000_000, || {
        let mut wheel = Wheel::new(0);
        let ttl_ns = 15_000_000_000;
        let all: Vec<_> = (0..1_000_000_u64).map(|n| wheel.insert(n * 997 + ttl_ns, n)).collect();
        for (n, handle) in all.iter().enumerate() {
            wheel.renew(*handle, n as u64 * 997 + 2 * ttl_ns);
        }
        for (n, handle) in all.iter().enumerate() {
            wheel.renew(*handle, n as u64 * 997 + 3 * ttl_ns);
        }
        let mut due = Vec::new();
        wheel.advance(10 * ttl_ns, &mut due, usize::MAX);
        assert_eq!(due.len(), 1_000_000);
    });
}
