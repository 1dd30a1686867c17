//! What the clients of one process do.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};

/// The argument of a crowd's process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// What to do.
    pub crowd: Crowd,
    /// The beginning of all its keys. Crowds that share it see each other's locks.
    pub prefix: String,
    /// The name of the program in its clients' labels.
    pub program: String,
}

/// Clients that keep some locks throughout, and whose tasks repeat a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Crowd {
    /// The number of clients, each with its own connections.
    pub clients: usize,
    /// If set, they connect only when the work begins, this far apart. One that fails tries again.
    pub arrival: Option<Duration>,
    /// The number of locks that they keep, with a session for each.
    pub kept: usize,
    /// The TTL of those sessions.
    pub ttl: Duration,
    /// They are opened evenly within this time. Independent programs do not renew in step, which would be cheaper.
    pub spread: Duration,
    /// Whether each of them has a label of its own.
    pub has_labels: bool,
    /// The number of tasks on each client.
    pub tasks: usize,
    /// What they repeat.
    pub step: Step,
    /// When they do so.
    pub pace: Pace,
    /// Whether the runtime has one thread. Otherwise it is that of `#[tokio::main]`.
    pub has_one_thread: bool,
    /// The number of further tasks that only keep the runtime busy.
    pub computing: usize,
}

/// What a task does in each turn. Unless it says otherwise, the first request is timed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Takes and releases a lock. Each task has so many keys of its own, and a value of this length.
    Lock(usize, usize),
    /// The same with so many keys for all, each task as an owner of its own.
    Queue(usize),
    /// Like `Lock`, but now and then with a session of its own, whose close is timed instead.
    LockOrClose,
    /// Reads a key.
    #[default]
    Get,
    /// Lists 1,000 keys.
    List,
    /// Renews a lock, which counts as a kept one.
    Renew,
    /// Sets the value of a lock to the time at which that was due. The locks form so many groups.
    Change(usize),
    /// Watches one of so many groups, and times each `Change` from when it was due. The keys of the first
    /// client of `Lock` are the first group.
    Watch(usize),
    /// Waits for the lock that another crowd keeps under the task's number, and keeps it.
    Lead,
    /// Waits for the next leader of one of so many such locks.
    Observe(usize),
    /// Lets a primary with one of these TTLs fall silent. Times the standby's grant from the end of that TTL.
    TakeOver([Duration; 2]),
    /// Closes a client with 50,000 locks in 100 sessions. A session whose locks are not free then is an error.
    Close,
}

/// When the turns of the tasks are due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Pace {
    /// A closed loop: each turn follows the task's last one at once.
    #[default]
    Closed,
    /// The same after a pause.
    Pause(Duration),
    /// An open loop: so many turns a second in all, evenly spaced, whether or not earlier ones have ended.
    Open(f64),
}

impl Step {
    /// `Lock` with one key and no value.
    pub const LOCK: Self = Self::Lock(1, 0);

    /// Returns the number of requests in a turn. An acquire and its release are two.
    pub const fn operations(self) -> f64 {
        if matches!(self, Self::Lock(..) | Self::Queue(_) | Self::LockOrClose) { 2.0 } else { 1.0 }
    }
}

impl Crowd {
    /// Returns clients that do nothing.
    pub fn of(clients: usize) -> Self {
        Self { clients, ..Self::default() }
    }

    /// Lets them keep so many locks in all.
    #[must_use]
    pub const fn keeping(self, kept: usize, ttl: Duration) -> Self {
        Self { kept, ttl, ..self }
    }

    /// Gives each client tasks in a closed loop.
    #[must_use]
    pub const fn closed(self, tasks: usize, step: Step) -> Self {
        Self { tasks, step, pace: Pace::Closed, ..self }
    }

    /// Gives each client one task that has one turn.
    #[must_use]
    pub const fn once(self, step: Step) -> Self {
        Self { tasks: 1, step, pace: Pace::Pause(Duration::MAX), ..self }
    }

    /// Gives them an open loop, with so many tasks that each has a turn about once in `period`. A turn that takes
    /// longer delays the task's next one, whose latency still counts from the time at which it was due.
    #[must_use]
    pub fn open(self, ops_per_s: f64, period: Duration, step: Step) -> Self {
        let per_s = ops_per_s / step.operations();
        let tasks = (per_s * period.as_secs_f64() / self.clients as f64).ceil() as usize;
        Self { tasks, step, pace: Pace::Open(per_s), ..self }
    }

    /// Returns the runtime for its tasks.
    pub fn runtime(&self) -> io::Result<Runtime> {
        let builder = if self.has_one_thread {
            Builder::new_current_thread
        } else {
            Builder::new_multi_thread
        };
        builder().enable_all().build()
    }
}
