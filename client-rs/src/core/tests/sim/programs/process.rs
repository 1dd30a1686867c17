//! A process has one client, one session or pool, and perhaps a bystander's session. It can hang, close and exit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::ids::{LeaseId, Secret};

use super::plan::{Feature, TTLS, pick};
use super::task::{Ending, Hold, Role, Task};
use super::{Phase, Program, Step, label, line_key};
use crate::clock::BootTime;
use crate::core::cell::LeaseCell;
use crate::core::tests::rig::ms;
use crate::core::{Core, Event, HoldChange, OpId, PoolKind, SessionId};
use crate::users::Caller;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Life {
    Running,
    /// Its tasks stand still, but the library runs.
    Hung {
        since: BootTime,
        until: BootTime,
    },
    ClosingSession {
        then_exits: bool,
    },
    ClosingClient {
        until: BootTime,
    },
    Ended,
}

impl Life {
    pub(super) const fn is_settled(self) -> bool {
        matches!(self, Self::Running | Self::Ended)
    }
}

pub(super) struct Process {
    pub(super) life: Life,
    pub(super) session: SessionId,
    pub(super) ttl: Duration,
    pub(super) bystander: Option<SessionId>,
    pub(super) pool: Option<PoolKind>,
    pub(super) has_hung: bool,
    /// The holds whose releases it awaits.
    pub(super) releases: BTreeMap<OpId, Hold>,
    /// The holds that have outlasted a close, with the times at which their work lets go.
    pub(super) last_steps: Vec<(BootTime, Hold)>,
    /// The validity of each lease that its client has known.
    pub(super) leases: BTreeMap<LeaseId, Arc<LeaseCell>>,
    /// What its tasks will find when they no longer hang.
    unread: Vec<Event>,
}

impl Program {
    pub(super) fn start_blocker(&mut self) {
        let roles = self.plan.has(Feature::LongWaits).then_some(Role::Blocker);
        self.start_process(ms(600_000), None, roles.as_slice());
    }

    pub(super) fn start_rivals(&mut self) {
        let ttl = pick(&mut self.sim.rng, &TTLS);
        self.start_process(ttl, Some(PoolKind::Gateway), &[Role::Rival; 4]);
    }

    pub(super) fn start_worker(&mut self) {
        let pools = [None, Some(PoolKind::Program), Some(PoolKind::Gateway)];
        let pool = pick(&mut self.sim.rng, &pools).filter(|_| self.plan.has(Feature::Pools));
        let mut roles = vec![Role::Worker; pick(&mut self.sim.rng, &[1, 2, 3, 5])];
        if pool.is_none() && self.plan.has(Feature::LongWaits) {
            roles.push(Role::Primary);
            roles.extend((0..self.plan.blocked_keys.len()).map(Role::LongWaiter));
        } else if self.sim.chance(50) {
            roles.push(Role::Primary);
        }
        roles.extend(self.plan.has(Feature::Bystanders).then_some(Role::Bystander));
        let ttl = pick(&mut self.sim.rng, &TTLS);
        self.start_process(ttl, pool, &roles);
    }

    fn start_process(&mut self, ttl: Duration, pool: Option<PoolKind>, roles: &[Role]) {
        let process = self.processes.len();
        let seed = self.sim.rng.below(1 << 32);
        self.sim.add_client(seed);
        let session = self.call(process, |core, now| {
            let secret = Secret([process as u8; 16]);
            let session = core.open_session(now, ttl.as_millis() as u64, label(process), secret);
            let session = session.expect("in range");
            pool.inspect(|kind| core.make_pool(session, *kind));
            session
        });
        let bystander = roles.contains(&Role::Bystander).then(|| {
            let ttl_ms = pick(&mut self.sim.rng, &TTLS).as_millis() as u64;
            let label = format!("bystander {process}");
            self.call(process, |core, now| core.open_session(now, ttl_ms, label, Secret([2; 16])))
                .expect("in range")
        });
        self.judge.trace(format_args!("process {process} starts: {ttl:?} {pool:?} {roles:?}"));
        self.processes.push(Process {
            life: Life::Running,
            session,
            ttl,
            bystander,
            pool,
            has_hung: false,
            releases: BTreeMap::new(),
            last_steps: Vec::new(),
            leases: BTreeMap::new(),
            unread: Vec::new(),
        });
        self.tasks.extend(roles.iter().map(|role| Task::new(process, *role, self.sim.now)));
    }

    /// Calls the library, and lets it send what follows.
    pub(super) fn call<T>(
        &mut self,
        process: usize,
        entry: impl FnOnce(&mut Core, BootTime) -> T,
    ) -> T {
        let result = entry(&mut self.sim.clients[process].core, self.sim.now);
        self.sim.after(process, |_| {});
        result
    }

    pub(super) fn running_processes(&self) -> impl Iterator<Item = usize> {
        (0..self.processes.len()).filter(|process| self.processes[*process].life == Life::Running)
    }

    pub(super) fn tasks_of(&self, process: usize) -> Vec<usize> {
        (0..self.tasks.len()).filter(|task| self.tasks[*task].process == process).collect()
    }

    /// Leaves out the bystander, whose session does not end with the other one.
    pub(super) fn holds_of(&self, process: usize) -> impl Iterator<Item = &Hold> {
        let belongs = move |task: &&Task| task.process == process && task.role != Role::Bystander;
        self.tasks.iter().filter(belongs).flat_map(|task| &task.holds)
    }

    pub(super) fn note_leases(&mut self, process: usize) {
        let leases = &self.sim.clients[process].core.leases;
        let known = &mut self.processes[process].leases;
        for key in leases.keys(|lease| lease.id().is_some_and(|id| !known.contains_key(&id))) {
            known.extend(leases[key].id().map(|id| (id, Arc::clone(leases[key].cell()))));
        }
    }

    pub(super) fn deliver(&mut self, process: usize, event: Event) {
        self.judge.trace(format_args!("process {process} hears {event:?}"));
        match (event, self.processes[process].life) {
            (_, Life::Ended) => {}
            (event @ Event::Acquired { .. }, Life::Hung { .. }) => {
                self.processes[process].unread.push(event);
            }
            (Event::Acquired { op, result }, Life::Running) => self.acquired(process, op, result),
            (Event::Hold { op, change: HoldChange::Lost(cause), .. }, _) => {
                self.lost(process, op, cause);
            }
            (Event::Watched { watch }, Life::Running) => self.take_items(process, watch),
            (Event::Released { op, result }, _) => {
                let hold = self.processes[process].releases.remove(&op).expect("it is awaited");
                self.judge_release(&hold, result);
            }
            (Event::Closed { session, result }, Life::ClosingSession { then_exits })
                if session == self.processes[process].session =>
            {
                self.judge_close(process, result);
                if then_exits {
                    self.exit(process);
                }
            }
            _ => {}
        }
    }

    pub(super) fn process_beat(&mut self, process: usize) {
        let now = self.sim.now;
        if self.sim.clients[process].asleep_until > now {
            return;
        }
        let steps = &mut self.processes[process].last_steps;
        for (_, hold) in steps.extract_if(.., |(end, _)| *end <= now).collect::<Vec<_>>() {
            self.judge.let_go(&hold);
            self.end_hold(process, hold, Ending::Drop);
        }
        match self.processes[process].life {
            Life::Hung { since, until } if until <= now => {
                self.judge_hang(process, since);
                self.processes[process].life = Life::Running;
                for event in std::mem::take(&mut self.processes[process].unread) {
                    self.deliver(process, event);
                }
            }
            Life::ClosingClient { until } if until <= now => self.exit(process),
            _ => self.exit_if_client_is_closed(process),
        }
    }

    pub(super) fn hang(&mut self, process: usize) {
        let since = self.sim.now;
        let until =
            since.after(self.processes[process].ttl * pick(&mut self.sim.rng, &[6, 15, 15]) / 10);
        self.judge.trace(format_args!("process {process} hangs"));
        self.processes[process].life = Life::Hung { since, until };
        self.processes[process].has_hung = true;
    }

    /// Closes the session or the client, with or without stopping the tasks first.
    pub(super) fn shut_down(&mut self, process: usize) {
        if self.sim.chance(50) {
            self.tasks_of(process).into_iter().for_each(|task| self.end_work(task));
        }
        if self.sim.chance(50) {
            for hold in self.holds_of(process).cloned().collect::<Vec<_>>() {
                if self.sim.chance(60) {
                    hold.cell.users.add_unknown();
                }
            }
        }
        if self.sim.chance(65) {
            return self.close_session(process, true);
        }
        let abandons = self.sim.chance(30);
        self.judge.trace(format_args!("process {process} closes its client; abandons: {abandons}"));
        self.processes[process].life = Life::ClosingClient { until: self.sim.now.after(ms(4_000)) };
        if abandons {
            let holds: Vec<Hold> = self.holds_of(process).cloned().collect();
            for hold in holds.iter().filter(|hold| hold.is_valid(self.sim.now)) {
                self.judge.expect_lock_delay(hold, self.sim.now, "the client was abandoned");
            }
            self.call(process, |core, now| core.interrupt_all(now, "a test"));
        }
        self.call(process, |core, now| core.close_all(now, Caller::Unknown));
    }

    pub(super) fn close_session(&mut self, process: usize, then_exits: bool) {
        self.judge.trace(format_args!("process {process} closes its session"));
        self.processes[process].life = Life::ClosingSession { then_exits };
        let session = self.processes[process].session;
        self.call(process, |core, now| core.close_session(now, session));
    }

    pub(super) fn exit_if_client_is_closed(&mut self, process: usize) {
        let core = &mut self.sim.clients[process].core;
        let is_closing = matches!(self.processes[process].life, Life::ClosingClient { .. });
        if is_closing && !core.is_giving_back() {
            let result = core.take_unconfirmed().map_or(Ok(()), Err);
            self.judge_close(process, result);
            self.exit(process);
        }
    }

    /// Ends a process, and starts its successor. What has not reached the cluster never will.
    fn exit(&mut self, process: usize) {
        assert!(self.phase < Phase::Waiting, "processes settle before that");
        self.judge.trace(format_args!("process {process} exits"));
        self.processes[process].life = Life::Ended;
        self.processes[process].last_steps.clear();
        self.judge.excuse(process);
        for task in self.tasks_of(process) {
            self.tasks[task].holds.clear();
            self.tasks[task].due = BootTime::NEVER;
        }
        self.sim.clients[process].asleep_until = self.sim.now.after(Duration::from_hours(24));
        self.sim
            .queue
            .retain(|_, step| !matches!(step, Step::Arrives { client, .. } if *client == process));
        for ((_, conn), _) in self.sim.lines.extract_if(.., |(client, _), _| *client == process) {
            self.sim.authority.drop_conn(line_key(process, conn));
        }
        self.start_worker();
    }
}
