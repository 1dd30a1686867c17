//! Searches all programs that take their keys in byte order, for a state from which they cannot finish.
//!
//! A program that does not wait may ask for any keys above those that it holds, release or convert a
//! hold, or die. A waiting program may give up, and an operator may resize the semaphore. Programs never
//! end, so the search runs until it finds no new state.

use std::collections::{BTreeSet, VecDeque};

use leasehold_core::{GRANTS_MAX, State, invariants};
use leasehold_protocol::command::{Caller, Command, Level, Want};
use leasehold_protocol::ids::{LeaseId, Mode, Number, Secret, ShardId, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{Claimed, KeyInfo};

use crate::common::{ensure, through_snapshot};

const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];
const CAPACITY: u32 = 2;
const LOCK: &[Mode] = &[Mode::EXCLUSIVE];
const READ_WRITE: &[Mode] = &[Mode::EXCLUSIVE, Mode::SHARED];
const SEMAPHORE: &[Mode] = &[Mode::permits(1), Mode::permits(CAPACITY)];

#[derive(Clone, Copy, Debug)]
struct Profile {
    programs: usize,
    /// The modes in which each key is requested.
    modes: &'static [&'static [Mode]],
    /// Whether each request has a session of its own, as in a pool or in nested commands.
    is_pooled: bool,
    delay_ms: u32,
    grants_max: usize,
    /// Whether a shard at the first level is upgraded when it asks for that.
    is_upgraded: bool,
}

const PLAIN: Profile = Profile {
    programs: 3,
    modes: &[LOCK, LOCK, LOCK],
    is_pooled: false,
    delay_ms: 0,
    grants_max: GRANTS_MAX,
    is_upgraded: true,
};

/// The first number is a program, except in the last three moves.
#[derive(Clone, Debug)]
enum Move {
    Acquire(usize, Vec<(usize, Mode)>),
    Release(usize, usize),
    Convert(usize, usize, Mode),
    Cancel(usize),
    Close(usize),
    Die(usize),
    Resize(usize, u32),
    EndDelay(usize, Token),
    HandOver,
}

#[derive(Clone)]
struct World {
    profile: Profile,
    state: State,
    sessions: Vec<Vec<LeaseId>>,
    /// The waiting programs with their acquires, the oldest first.
    waits: Vec<(usize, LeaseId, Number)>,
    next_number: u64,
    path: Vec<Move>,
}

fn caller(lease: LeaseId, number: Number) -> Caller {
    Caller { lease, secret: Secret::default(), number, floor: Number(0), acks: Vec::new() }
}

impl World {
    fn new(profile: Profile) -> Self {
        let (state, sessions) = (State::new(ShardId(0)), vec![Vec::new(); profile.programs]);
        let mut world =
            Self { profile, state, sessions, waits: Vec::new(), next_number: 1, path: Vec::new() };
        world.apply(&Command::Begin { token_base: Token(0) });
        world
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        let outcome = self.state.apply_within(self.profile.grants_max, 0, command, &mut Vec::new());
        self.waits.retain(|&(_, lease, number)| {
            let claim = self.state.claim(lease, number).map(|it| it.claim);
            matches!(claim, Some(Claimed::Waits(_) | Claimed::WaitsAll(_)))
        });
        outcome
    }

    fn keys(&self) -> Vec<KeyInfo> {
        KEYS[..self.profile.modes.len()].iter().map(|key| self.state.key_info(key)).collect()
    }

    fn wait_of(&self, program: usize) -> Option<usize> {
        self.waits.iter().position(|wait| wait.0 == program)
    }

    fn hold(&self, program: usize, key: &KeyInfo) -> Option<(LeaseId, Token, Mode)> {
        let hold = key.holders.iter().find(|it| self.sessions[program].contains(&it.lease))?;
        Some((hold.lease, hold.token, hold.mode))
    }

    /// Returns the moves that will certainly happen: working programs finish, and the leader's timers run.
    fn certain_moves(&self, keys: &[KeyInfo]) -> Vec<Move> {
        let works = |it: &usize| self.wait_of(*it).is_none() && !self.sessions[*it].is_empty();
        let mut moves: Vec<_> = (0..self.profile.programs).filter(works).map(Move::Close).collect();
        for (index, key) in keys.iter().enumerate() {
            moves.extend(key.delays.first().map(|delay| Move::EndDelay(index, delay.token)));
        }
        moves.extend(self.state.has_deferred().then_some(Move::HandOver));
        moves
    }

    fn moves(&self, keys: &[KeyInfo]) -> Vec<Move> {
        let mut moves = self.certain_moves(keys);
        for (index, key) in keys.iter().enumerate().filter(|(_, key)| key.limit > 0) {
            moves.push(Move::Resize(index, key.limit % CAPACITY + 1));
        }
        for program in 0..self.profile.programs {
            // One lock-delay at a time keeps the search finite.
            moves
                .extend(keys.iter().all(|key| key.delays.is_empty()).then_some(Move::Die(program)));
            if self.wait_of(program).is_some() {
                moves.push(Move::Cancel(program));
                continue;
            }
            let mut requests = vec![Vec::new()];
            for (index, modes) in self.profile.modes.iter().enumerate() {
                if let Some((.., held)) = self.hold(program, &keys[index]) {
                    requests.truncate(1);
                    moves.push(Move::Release(program, index));
                    let other = modes.iter().find(|mode| **mode != held && *modes == READ_WRITE);
                    moves.extend(other.map(|mode| Move::Convert(program, index, *mode)));
                    continue;
                }
                // The order within a request must not matter, so it is the reverse one.
                for request in requests.clone() {
                    requests
                        .extend(modes.iter().map(|it| [&[(index, *it)], &request[..]].concat()));
                }
            }
            moves.extend(requests.into_iter().skip(1).map(|it| Move::Acquire(program, it)));
        }
        moves
    }

    fn step(&mut self, step: Move, keys: &[KeyInfo]) {
        let (number, secret) = (Number(self.next_number), Secret::default());
        self.next_number += 3;
        self.path.push(step.clone());
        let command = match step {
            Move::Acquire(program, wants) => self.acquire(program, &wants, number),
            Move::Release(program, key) | Move::Convert(program, key, _) => {
                let (lease, token, _) = self.hold(program, &keys[key]).expect("it holds");
                let (caller, key) = (caller(lease, number), KEYS[key].to_vec());
                match step {
                    Move::Convert(.., mode) => Command::Convert { caller, key, token, mode },
                    _ => Command::Release { caller, key, token },
                }
            }
            Move::Cancel(program) => {
                let (_, lease, number) = self.waits[self.wait_of(program).expect("it waits")];
                let caller = caller(lease, Number(number.0 + 1));
                Command::Cancel { caller, release_if_granted: false }
            }
            Move::Close(program) | Move::Die(program) => {
                for lease in std::mem::take(&mut self.sessions[program]) {
                    match step {
                        Move::Die(_) => self.apply(&Command::Expire { lease }),
                        _ => self.apply(&Command::Close { lease, secret }),
                    };
                }
                return;
            }
            Move::Resize(key, limit) => {
                Command::SetLimit { key: KEYS[key].to_vec(), limit, who: Vec::new() }
            }
            Move::EndDelay(key, token) => Command::EndDelay { key: KEYS[key].to_vec(), token },
            Move::HandOver => Command::HandOver,
        };
        self.apply(&command);
    }

    fn acquire(&mut self, program: usize, wants: &[(usize, Mode)], number: Number) -> Command {
        if self.profile.is_pooled || self.sessions[program].is_empty() {
            let open = Command::Open { ttl_ms: 5_000, secret: Secret::default(), label: vec![] };
            let Outcome::Opened { lease, .. } = self.apply(&open) else { panic!("no session") };
            self.sessions[program].push(lease);
        }
        let lease = *self.sessions[program].last().expect("it was opened");
        self.waits.push((program, lease, number));
        let want = |&(key, mode): &(usize, Mode)| {
            let limit = mode.permit_count().map_or(0, |_| CAPACITY);
            Want { key: KEYS[key].to_vec(), mode, limit, reentrant: false }
        };
        let (caller, wants) = (caller(lease, number), wants.iter().map(want).collect());
        let (wait_ms, delay_ms) = (u32::MAX, self.profile.delay_ms);
        Command::AcquireAll { caller, wants, own: None, value: Vec::new(), wait_ms, delay_ms }
    }

    /// Returns who holds and waits for what. Programs are interchangeable, so they are sorted.
    fn shape(&self, keys: &[KeyInfo]) -> Vec<Vec<Option<u32>>> {
        let of = |program: usize| {
            let mut row = vec![self.wait_of(program).map(|age| age as u32)];
            for key in keys {
                let wait = key.waiters.iter().find(|it| self.sessions[program].contains(&it.lease));
                row.extend([self.hold(program, key).map(|it| it.2.0), wait.map(|it| it.mode.0)]);
            }
            row
        };
        let mut rows: Vec<_> = (0..self.profile.programs).map(of).collect();
        rows.sort();
        let own = |key: &KeyInfo| vec![Some(key.limit), key.delays.first().map(|it| it.mode.0)];
        rows.extend(keys.iter().map(own));
        rows.push(vec![Some(self.state.has_deferred().into())]);
        rows
    }

    /// Checks that every wait ends if no program asks for more.
    fn check_all_finish(mut self) -> Result<(), String> {
        self.state = through_snapshot(&self.state)?;
        if self.profile.is_upgraded && self.state.level() == Level::V1 {
            self.apply(&Command::Upgrade { to: Level::V2 });
            invariants::check(&self.state)?;
        }
        while let Some(step) = self.certain_moves(&self.keys()).pop() {
            self.step(step, &[]);
        }
        ensure!(self.waits.is_empty(), "a deadlock");
        Ok(())
    }

    /// Checks that the oldest waiter does not starve: nobody else is granted a key that it needs, up to
    /// the first one that it lacks.
    fn check_not_passed(&self, before: &[KeyInfo], after: &[KeyInfo]) -> Result<(), String> {
        let Some(&(_, lease, _)) = self.waits.first() else { return Ok(()) };
        for (before, after) in before.iter().zip(after) {
            let Some(wait) = before.waiters.first().filter(|it| it.lease == lease) else {
                continue;
            };
            if after.waiters.first() != Some(wait) {
                break;
            }
            let held = |lease| before.holders.iter().any(|it| it.lease == lease);
            ensure!(after.holders.iter().all(|it| held(it.lease)), "passed on {}", after.key);
            if !admits(before, wait.mode) || !admits(after, wait.mode) {
                break;
            }
        }
        Ok(())
    }
}

fn admits(key: &KeyInfo, mode: Mode) -> bool {
    let mut present =
        key.holders.iter().map(|it| it.mode).chain(key.delays.iter().map(|it| it.mode));
    match mode.permit_count() {
        Some(permits) => key.taken + permits <= key.limit,
        None => present.all(|other| (other, mode) == (Mode::SHARED, Mode::SHARED)),
    }
}

/// Returns the first failure, with the shortest path to it.
fn search(root: World) -> Result<(), String> {
    let profile = root.profile;
    let (mut seen, mut open) = (BTreeSet::new(), VecDeque::from([root]));
    while let Some(world) = open.pop_front() {
        let before = world.keys();
        for step in world.moves(&before) {
            let mut next = world.clone();
            next.step(step, &before);
            let after = next.keys();
            let is_new = seen.insert(next.shape(&after));
            invariants::check(&next.state)
                .and_then(|()| world.check_not_passed(&before, &after))
                .and_then(|()| if is_new { next.clone().check_all_finish() } else { Ok(()) })
                .map_err(|why| format!("{why} after {:?}", next.path))?;
            open.extend(is_new.then_some(next));
        }
    }
    println!("{} states: {profile:?}", seen.len());
    Ok(())
}

fn assert_all_finish(profiles: &[Profile]) {
    for profile in profiles {
        let mut root = World::new(*profile);
        root.apply(&Command::Upgrade { to: Level::V2 });
        assert_eq!(search(root), Ok(()), "{profile:?}");
    }
}

#[test]
fn programs_that_keep_byte_order_finish() {
    assert_all_finish(&[
        PLAIN,
        Profile { programs: 2, modes: &[READ_WRITE, SEMAPHORE, LOCK], is_pooled: true, ..PLAIN },
    ]);
}

#[test]
#[ignore = "compute"]
fn programs_that_keep_byte_order_finish_with_every_kind_of_request() {
    assert_all_finish(&[
        Profile { modes: &[READ_WRITE, SEMAPHORE, LOCK], is_pooled: true, ..PLAIN },
        Profile { modes: &[SEMAPHORE, READ_WRITE], delay_ms: 1, grants_max: 1, ..PLAIN },
        Profile { programs: 4, grants_max: 1, ..PLAIN },
    ]);
}

#[test]
fn the_first_level_deadlocks_and_an_upgrade_ends_every_such_deadlock() {
    let found = search(World::new(Profile { is_upgraded: false, ..PLAIN }));
    assert!(found.is_err_and(|why| why.starts_with("a deadlock")));
    assert_eq!(search(World::new(PLAIN)), Ok(()));
}
