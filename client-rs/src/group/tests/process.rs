//! A worker's process: a real `Member`, with a model of its session, its watch and its work. Each
//! request, report and event advances at random, so they overtake each other.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use leasehold_protocol::command::{Caller, Command, Want};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::group::accepts_value;
use leasehold_protocol::ids::{LeaseId, Mode, Number, Secret, Token};
use leasehold_protocol::limits::PERMITS_MAX;
use leasehold_protocol::outcome::Outcome;
use rand::RngExt;

use super::TTL;
use super::cluster::{Cluster, SHARD};
use super::world::World;
use crate::clock::BootTime;
use crate::core::Options;
use crate::error::Error;
use crate::group::keys::{Keys, Role, count_value, worker_value};
use crate::group::member::{Action, Member};
use crate::watch::WatchItem;

const SECRET: Secret = Secret([1; 16]);

/// The lease and the number of an acquire.
#[derive(Clone, Copy)]
struct Sent(LeaseId, u64);

impl Sent {
    fn caller(self, offset: u64) -> Caller {
        let (lease, number) = (self.0, Number(self.1 + offset));
        Caller { lease, secret: SECRET, number, floor: Number(0), acks: Vec::new() }
    }
}

#[derive(Clone, Copy, Default)]
struct Lock {
    sent: Option<Sent>,
    token: Option<Token>,
    is_working: bool,
    is_given_up: bool,
    release_at: Option<BootTime>,
    /// The token in the value of a worker's key.
    seen: Token,
    /// The count in the value of a partition's key.
    count: u32,
}

enum Report {
    Granted(Role, Sent, Token),
    Forced(Token),
    Ended(Role, Result<bool, Error>),
}

/// Until when the parts of a process stand still.
#[derive(Default)]
pub(super) struct Stalls {
    pub(super) network: BootTime,
    pub(super) watch: BootTime,
    pub(super) driver: BootTime,
}

/// See the module.
pub(super) struct Process {
    pub(super) id: u64,
    pub(super) count: u32,
    pub(super) stalls: Stalls,
    /// The watch's position in the history; `None` if it must begin with a state.
    pub(super) position: Option<usize>,
    pub(super) is_leaving: bool,
    is_independent: bool,
    wants_growth: bool,
    keys: Keys,
    member: Member,
    pages: VecDeque<WatchItem>,
    reports: VecDeque<Report>,
    locks: BTreeMap<Role, Lock>,
    permit: Option<(Sent, Token)>,
    /// The session's lease, and the number of its next acquire.
    next: Sent,
    valid_until: BootTime,
}

impl Process {
    pub(super) fn new(id: u64, count: u32, is_independent: bool) -> Self {
        let keys = Keys::of("g").expect("valid");
        let mut process = Self {
            id,
            count,
            stalls: Stalls::default(),
            position: None,
            is_leaving: false,
            is_independent,
            wants_growth: false,
            member: Member::new(keys.clone(), SHARD, count, is_independent),
            keys,
            pages: VecDeque::new(),
            reports: VecDeque::new(),
            locks: BTreeMap::new(),
            permit: None,
            next: Sent(LeaseId(0), 1),
            valid_until: BootTime(0),
        };
        process.decide(BootTime(0), || Duration::ZERO);
        process
    }

    /// Returns the partitions whose work runs and has no reason to end.
    pub(super) fn working(&self) -> impl Iterator<Item = Role> {
        let steady = self.locks.iter().filter(|(_, it)| it.is_working && it.release_at.is_none());
        steady.map(|(role, _)| *role)
    }

    pub(super) fn leave(&mut self, world: &mut World, result: Result<(), Error>) {
        self.is_leaving = true;
        self.member.leave(world.cluster.now, result);
        self.decide(world.cluster.now, || world.drain_time());
    }

    pub(super) fn step_back(&mut self, world: &mut World) {
        self.member.step_back_if(|_| true);
        self.decide(world.cluster.now, || world.drain_time());
    }

    pub(super) fn end_some_work(&mut self, now: BootTime) {
        if let Some(lock) = self.locks.values_mut().find(|lock| lock.is_working) {
            lock.release_at = Some(now);
        }
    }

    /// Returns false when the process has ended.
    pub(super) fn tick(&mut self, world: &mut World) -> bool {
        let now = world.cluster.now;
        let is_online = self.stalls.network <= now;
        if is_online && now < self.valid_until && self.valid_until.since(now) < TTL * 2 / 3 {
            world.cluster.renew(self.next.0);
            self.valid_until = now.after(TTL);
            self.locks.values().for_each(|lock| self.promise(world, lock));
        }
        let mut locks = std::mem::take(&mut self.locks);
        locks.retain(|role, lock| {
            let Some(result) = self.advance(world, *role, lock, is_online) else { return true };
            self.reports.push_back(Report::Ended(*role, result));
            false
        });
        self.locks = locks;
        if self.stalls.driver <= now {
            self.drive(world, is_online && self.stalls.watch <= now);
        }
        let Some(result) = self.member.outcome() else { return true };
        let is_refused = result.as_ref().is_err_and(|it| it.code() == ErrorCode::LIMIT_MISMATCH);
        assert!(self.is_leaving || is_refused, "worker {} has ended: {result:?}", self.id);
        if is_online && now < self.valid_until {
            world.cluster.apply(&Command::Close { lease: self.next.0, secret: SECRET });
        }
        false
    }

    /// Calls the member only when the driver would, so that a missing deadline shows.
    fn drive(&mut self, world: &mut World, is_watching: bool) {
        let now = world.cluster.now;
        let mut is_woken = self.member.next_deadline().is_some_and(|at| at <= now);
        if is_watching && world.advances() {
            let position = self.position.get_or_insert_with(|| {
                self.pages = world.cluster.pages().into();
                world.cluster.history.len()
            });
            if let Some(page) = self.pages.pop_front() {
                self.member.observe(now, &page);
                is_woken = true;
            } else if *position < world.cluster.history.len() {
                let end = world.rng.random_range(*position + 1..=world.cluster.history.len());
                for item in &world.cluster.history[*position..end] {
                    self.member.observe(now, item);
                }
                (*position, is_woken) = (end, true);
            }
        }
        if !self.reports.is_empty() && world.advances() {
            is_woken = true;
            for report in std::mem::take(&mut self.reports) {
                match report {
                    Report::Granted(role, sent, token) => self.granted(world, role, sent, token),
                    Report::Forced(token) => self.member.forced(token, now.after(world.lock_delay)),
                    Report::Ended(role, result) => self.member.ended(now, role, result),
                }
            }
        }
        if is_woken {
            self.decide(now, || world.drain_time());
        }
    }

    fn decide(&mut self, now: BootTime, mut drain_time: impl FnMut() -> Duration) {
        for action in self.member.decide(now) {
            match action {
                Action::Acquire(role) => {
                    assert!(self.locks.insert(role, Lock::default()).is_none(), "{role:?} twice");
                }
                Action::Grow => self.wants_growth = true,
                Action::GiveUp(role) => {
                    let Some(lock) = self.locks.get_mut(&role) else { continue };
                    lock.is_given_up = true;
                    lock.release_at =
                        Some(if lock.is_working { now.after(drain_time()) } else { now });
                }
            }
        }
    }

    fn granted(&mut self, world: &mut World, role: Role, sent: Sent, token: Token) {
        let now = world.cluster.now;
        if role == Role::Size {
            self.permit = Some((sent, token));
        }
        let is_valid = |(sent, token)| now < self.validity(&world.cluster, sent, token);
        let (is_pinned, is_held) = (self.permit.is_some_and(is_valid), is_valid((sent, token)));
        if self.member.granted(now, role, token, is_pinned)
            && is_held
            && let Role::Partition(number) = role
            && let Some(lock) = self.locks.get_mut(&role)
        {
            let permits = world.cluster.state.key_info(self.keys.size().as_bytes()).holders;
            assert!(permits.iter().any(|it| it.lease == sent.0), "work starts without a permit");
            lock.is_working = true;
            world.cluster.log(format_args!("worker {} starts {number}/{}", self.id, self.count));
            // Independent partitions share no items, whatever their number.
            let count = if world.are_items_hashed { self.count } else { PERMITS_MAX };
            world.witness.start(now, token, number, count);
            self.promise(world, &self.locks[&role]);
        }
    }

    /// Returns until when the client library reports a hold as valid.
    fn validity(&self, cluster: &Cluster, sent: Sent, token: Token) -> BootTime {
        let until = if sent.0 == self.next.0 { self.valid_until } else { BootTime(0) };
        cluster.forced.get(&token).map_or(until, |end| until.min(*end))
    }

    fn promise(&self, world: &mut World, lock: &Lock) {
        let (Some(sent), Some(token)) = (lock.sent, lock.token) else { return };
        let until = self.validity(&world.cluster, sent, token);
        if world.cluster.now < until {
            world.witness.extend(token, until.after(world.lock_delay));
        }
    }

    /// May take a lock one step further. Returns its result if it has ended.
    fn advance(
        &mut self,
        world: &mut World,
        role: Role,
        lock: &mut Lock,
        is_online: bool,
    ) -> Option<Result<bool, Error>> {
        let now = world.cluster.now;
        let is_patient = !matches!(role, Role::Partition(_));
        let Some(sent) = lock.sent else {
            if !world.advances() {
                return None;
            } else if lock.is_given_up {
                return Some(Ok(false));
            } else if !is_online {
                return (!is_patient).then(|| Err(ErrorCode::DEADLINE.into()));
            }
            return self.send(world, role, lock).err().map(Err);
        };
        if self.validity(&world.cluster, sent, lock.token.unwrap_or(Token(0))) <= now {
            match lock.token {
                Some(_) if !world.advances() => {}
                Some(token) => {
                    if !is_patient && world.cluster.forced.contains_key(&token) {
                        self.reports.push_back(Report::Forced(token));
                    }
                    return Some(Ok(false));
                }
                None if is_patient => lock.sent = None,
                None => return Some(Err(ErrorCode::LEASE_LOST.into())),
            }
            return None;
        }
        let must_end = lock.release_at.is_some_and(|at| at <= now);
        let is_value_outdated = match role {
            Role::Worker => lock.seen != self.member.seen(),
            Role::Partition(_) => lock.count < self.member.count(),
            Role::Size => self.wants_growth,
        };
        if let Some(token) = lock.token
            && is_value_outdated
            && is_online
            && world.advances()
        {
            (lock.seen, lock.count) = (self.member.seen(), self.member.count());
            self.wants_growth &= role != Role::Size;
            let key = self.keys.key(role, self.id).into_bytes();
            let (caller, value) = (self.next.caller(0), self.value(role, lock));
            self.next.1 += 3;
            world.cluster.apply(&Command::SetValue { caller, key, token, value });
        }
        if !is_online || lock.token.is_some() && !must_end || !world.advances() {
            return None;
        }
        if must_end {
            let key = self.keys.key(role, self.id).into_bytes();
            world.cluster.apply(&if let Some(token) = lock.token {
                world.witness.finish(token);
                Command::Release { caller: sent.caller(2), key, token }
            } else {
                Command::Cancel { caller: sent.caller(1), release_if_granted: true }
            });
            return Some(Ok(!lock.is_given_up));
        }
        if let Some(Outcome::Granted(grant)) =
            world.cluster.state.wait_result(sent.0, Number(sent.1))
        {
            lock.token = Some(grant.token);
            self.reports.push_back(Report::Granted(role, sent, grant.token));
        }
        None
    }

    fn value(&self, role: Role, lock: &Lock) -> Vec<u8> {
        match role {
            Role::Partition(_) => count_value(lock.count).into(),
            Role::Worker => worker_value(&[], lock.seen).into(),
            Role::Size if self.is_independent => accepts_value(self.count).into(),
            Role::Size => Vec::new(),
        }
    }

    /// Sends an acquire, under a new lease if the last one has run out.
    fn send(&mut self, world: &mut World, role: Role, lock: &mut Lock) -> Result<(), Error> {
        let cluster = &mut world.cluster;
        if self.valid_until <= cluster.now {
            let open =
                Command::Open { ttl_ms: TTL.as_millis() as u32, secret: SECRET, label: Vec::new() };
            let Outcome::Opened { lease, .. } = cluster.apply(&open) else { panic!("no lease") };
            (self.next, self.valid_until) = (Sent(lease, 1), cluster.now.after(TTL));
        }
        (lock.seen, lock.count) = (Token(0), self.member.count());
        let value = self.value(role, lock);
        let (mode, limit, delay) = match role {
            Role::Partition(_) => (Mode::EXCLUSIVE, 0, world.lock_delay),
            Role::Worker => (Mode::EXCLUSIVE, 0, Duration::ZERO),
            Role::Size => (Mode::permits(1), lock.count, Duration::ZERO),
        };
        let key = self.keys.key(role, self.id).into_bytes();
        let wants = vec![Want { key, mode, limit, reentrant: false }];
        let (caller, wait_ms, delay_ms) = (self.next.caller(0), u32::MAX, delay.as_millis() as u32);
        lock.sent = Some(self.next);
        self.next.1 += 3;
        match cluster.apply(&Command::AcquireAll {
            caller,
            wants,
            own: None,
            value,
            wait_ms,
            delay_ms,
        }) {
            Outcome::Refused { code, token, .. } => Err(Options::PLAIN.refusal(code, token).into()),
            _ => Ok(()),
        }
    }
}
