//! A task's turns, and the steps that every lock service has.

use std::fmt::Display;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::time::sleep;

use crate::record::now_ns;
use crate::{Fault, Locker, Pace, Plan, Record, Sample, Step};

const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(20);
const LISTED_KEYS: usize = 1_000;

/// One task of a crowd. It prepares its step, and then takes turns for good.
pub struct Task {
    /// That of its process.
    pub plan: Arc<Plan>,
    /// Its number in the crowd. Neighbours are on different clients.
    pub number: usize,
    pub(crate) record: Arc<Record>,
    /// In an open loop, the times at which its turns are due.
    pub(crate) schedule: Option<UnboundedReceiver<u64>>,
    /// Takes the error of its preparation. The crowd is ready when no task has one of these any more.
    pub(crate) preparing: Option<UnboundedSender<Fault>>,
    pub(crate) due_ns: Arc<AtomicU64>,
    pub(crate) turns: usize,
}

impl Task {
    /// Returns a key that no other task uses.
    pub fn key(&self, name: impl Display) -> String {
        let client = self.number % self.plan.crowd.clients;
        format!("{}{}.{name}", self.group(client), self.number)
    }

    /// Returns the prefix of a group of keys.
    pub fn group(&self, group: usize) -> String {
        format!("{}/{group}/", self.plan.prefix)
    }

    /// Waits until the next turn is due, and returns that time.
    pub async fn turn(&mut self) -> u64 {
        self.preparing = None;
        match self.plan.crowd.pace {
            _ if self.turns == 0 => drop(self.record.began_ns.wait().await),
            Pace::Pause(pause) => sleep(pause).await,
            Pace::Closed | Pace::Open(_) => {}
        }
        let due_ns = match &mut self.schedule {
            Some(schedule) => schedule.recv().await.expect("the pace never ends"),
            None => now_ns(),
        };
        self.turns += 1;
        self.time_from(due_ns);
        due_ns
    }

    /// Lets the latency of the present turn count from another time.
    pub fn time_from(&self, due_ns: u64) {
        self.due_ns.store(due_ns, Ordering::Relaxed);
    }

    /// Records the latency of the present turn.
    pub fn answered(&self) {
        let (task, due_ns) = (self.number, self.due_ns.swap(0, Ordering::Relaxed));
        self.record.state().report.answered.push(Sample { task, due_ns, done_ns: now_ns() });
    }

    /// Returns the error of a client that lacks the task's step.
    pub fn unsupported(&self) -> Fault {
        format!("this client lacks the step {:?}", self.plan.crowd.step).into()
    }

    /// After an error, the step is prepared anew.
    pub(crate) async fn run(mut self, locker: impl Locker) {
        while let Err(fault) = self.work(&locker).await {
            if let Some(preparing) = &self.preparing {
                return drop(preparing.send(fault));
            }
            self.time_from(0);
            self.record.fail(fault.to_string());
            sleep(PAUSE_AFTER_ERROR).await;
        }
    }

    async fn work(&mut self, locker: &impl Locker) -> Result<(), Fault> {
        match self.plan.crowd.step {
            Step::Lock(keys, value_len) => {
                let keys: Vec<_> = (0..keys).map(|key| self.key(key)).collect();
                // A client's start ends with its first lock.
                if self.preparing.is_some() && self.number < self.plan.crowd.clients {
                    locker.release(locker.acquire(&keys[0], &[]).await?).await?;
                }
                self.cycle(locker, &keys, &vec![7; value_len]).await
            }
            Step::Queue(keys) => {
                let key = format!("{}queue", self.group(self.number % keys));
                self.cycle(&locker.rival().await?, &[key], &[]).await
            }
            Step::Lead => {
                self.turn().await;
                let _kept = locker.keep(self.plan.kept_key(self.number), self.plan.crowd).await?;
                self.answered();
                pending().await
            }
            Step::List if self.number == 0 && self.turns == 0 => {
                for key in 0..LISTED_KEYS {
                    std::mem::forget(locker.acquire(&self.key(key), &[]).await?);
                }
                locker.work(self).await
            }
            _ => locker.work(self).await,
        }
    }

    async fn cycle(
        &mut self,
        locker: &impl Locker,
        keys: &[String],
        value: &[u8],
    ) -> Result<(), Fault> {
        loop {
            self.turn().await;
            let hold = locker.acquire(&keys[self.turns % keys.len()], value).await?;
            self.answered();
            locker.release(hold).await?;
        }
    }
}

impl Plan {
    pub(crate) fn kept_key(&self, number: usize) -> String {
        format!("{}/kept/{number}", self.prefix)
    }
}
