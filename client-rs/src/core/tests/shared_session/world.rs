//! Tasks that lock keys, on several clients of the real state machine. Time is virtual, and nothing fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_fake::{Authority, error};
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::request::Request;

use crate::clock::BootTime;
use crate::core::tests::rig::{Rig, frame, further, ms, plain};
use crate::core::{ConnId, Event, OpId, Options, SessionId, Wait};

const ROUND_TRIP: Duration = ms(5);
pub(super) const CLIENTS: usize = 8;

/// Takes its locks, works, and releases them.
pub(super) struct Task {
    /// Each client has one session.
    client: usize,
    /// The keys of each request.
    requests: Vec<Vec<String>>,
    pub(super) wait: Wait,
    pub(super) options: Options,
    work: Duration,
    repeats: bool,
    /// Its holds, and then its open request.
    ops: Vec<OpId>,
    /// How often it has had all its locks.
    pub(super) rounds: usize,
}

impl Task {
    /// The script `a b+c` locks `a`, and then `b` and `c` together.
    pub(super) fn once(client: usize, script: &str, work: Duration) -> Self {
        let keys = |request: &str| request.split('+').map(str::to_owned).collect();
        Self {
            client,
            requests: script.split(' ').map(keys).collect(),
            wait: Wait::Unlimited,
            options: Options::PLAIN,
            work,
            repeats: false,
            ops: Vec::new(),
            rounds: 0,
        }
    }

    pub(super) fn endless(client: usize, script: &str, work: Duration) -> Self {
        Self { repeats: true, ..Self::once(client, script, work) }
    }
}

pub(super) struct World {
    cluster: Authority,
    clients: Vec<(Rig, SessionId)>,
    now: BootTime,
    pub(super) tasks: Vec<Task>,
    /// The task of each open request, by client.
    waiting: BTreeMap<(usize, OpId), usize>,
    /// When each working task releases its locks.
    working: BTreeSet<(BootTime, usize)>,
    /// The answer to every further session.
    pub(super) refusal_of_sessions: Option<ErrorCode>,
    pub(super) cancels: usize,
    /// The most sessions that a client has used at once.
    pub(super) sessions_max: usize,
}

impl World {
    pub(super) fn new() -> Self {
        let clients: Vec<_> = (0..CLIENTS).map(|_| Rig::with_session()).collect();
        Self {
            cluster: Authority::new(Vec::new()),
            now: clients[0].0.now,
            clients,
            tasks: Vec::new(),
            waiting: BTreeMap::new(),
            working: BTreeSet::new(),
            refusal_of_sessions: None,
            cancels: 0,
            sessions_max: 0,
        }
    }

    /// Starts a task, and returns its index.
    pub(super) fn spawn(&mut self, task: Task) -> usize {
        let index = self.tasks.len();
        self.tasks.push(task);
        self.continue_task(index);
        index
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Returns whether the condition came true within the limit.
    pub(super) fn run_until(&mut self, limit: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let end = self.now.after(limit);
        while self.now < end && !condition(self) {
            self.step();
        }
        condition(self)
    }

    /// Lets all tasks end, and checks that they leave nothing behind.
    pub(super) fn finish(&mut self) {
        self.tasks.iter_mut().for_each(|task| task.repeats = false);
        let is_over = |world: &Self| world.waiting.is_empty() && world.working.is_empty();
        assert!(self.run_until(ms(1_000_000), is_over), "a deadlock");
        self.run_for(ms(100));
        for (rig, session) in &mut self.clients {
            assert_eq!(rig.core.sharing.sessions.len(), 1, "idle side sessions are closed");
            rig.close_session(*session);
        }
        self.run_for(ms(100));
        self.clients.iter().for_each(|(rig, _)| rig.core.assert_empty());
        assert_eq!(self.cluster.state.leases().count(), 0);
    }

    fn step(&mut self) {
        self.now = self.now.after(ROUND_TRIP);
        self.clients.iter_mut().for_each(|(rig, _)| rig.advance(ROUND_TRIP));
        for client in 0..CLIENTS {
            self.answer_requests(client);
            self.deliver_events(client);
            let (rig, session) = &self.clients[client];
            let sessions = rig.core.sharing.side_sessions_of(*session).count() + 1;
            self.sessions_max = self.sessions_max.max(sessions);
        }
        while let Some(&(until, index)) = self.working.first()
            && until <= self.now
        {
            self.working.pop_first();
            let task = &mut self.tasks[index];
            task.ops.drain(..).for_each(|op| self.clients[task.client].0.release(op, false));
            if task.repeats {
                self.continue_task(index);
            }
        }
    }

    fn answer_requests(&mut self, client: usize) {
        for sent in std::mem::take(&mut self.clients[client].0.sent) {
            // Connections of different clients can have the same id.
            let origin = sent.conn.0 * CLIENTS as u64 + client as u64;
            let command = matches!(sent.request, Request::Command(_)).then(|| sent.command());
            self.cancels += usize::from(matches!(command, Some(Command::Cancel { .. })));
            let replies = match (command, self.refusal_of_sessions) {
                (Some(Command::Open { .. }), Some(code)) => vec![(origin, sent.id, error(code))],
                _ => self.cluster.request(origin, sent.id, &sent.request, self.now.0),
            };
            for (target, id, reply) in replies {
                let (rig, _) = &mut self.clients[target as usize % CLIENTS];
                rig.core.feed(self.now, ConnId(target / CLIENTS as u64), &frame(id, &reply));
                rig.turn();
            }
        }
    }

    fn deliver_events(&mut self, client: usize) {
        while let Some(event) = self.clients[client].0.events.pop_front() {
            match event {
                Event::Acquired { op, result } => {
                    let index = self.waiting.remove(&(client, op)).expect("one result each");
                    match result {
                        Ok(_) => self.continue_task(index),
                        Err(failure) => assert_eq!(failure.code, ErrorCode::TIMED_OUT),
                    }
                }
                Event::Closed { .. } => {}
                other => panic!("{other:?}"),
            }
        }
    }

    /// Makes a task's next request, or begins its work.
    fn continue_task(&mut self, index: usize) {
        let task = &mut self.tasks[index];
        let Some(keys) = task.requests.get(task.ops.len()) else {
            task.rounds += 1;
            self.working.insert((self.now.after(task.work), index));
            return;
        };
        let (rig, session) = &mut self.clients[task.client];
        let mut request = plain(*session, keys[0].as_bytes(), task.wait);
        request.more = keys[1..].iter().map(|key| further(key)).collect();
        request.options = task.options;
        let op = rig.core.acquire(self.now, request).expect("accepted");
        task.ops.push(op);
        self.waiting.insert((task.client, op), index);
    }
}
