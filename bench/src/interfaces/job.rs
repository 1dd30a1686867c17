//! What every interface is asked to do: some tasks, each of which takes the same steps.

use std::fmt;
use std::ops::RangeInclusive;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::Serialize;

/// What one step does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) enum Feature {
    /// Takes and releases the task's own key.
    Lock,
    /// The same with one key for all tasks.
    Queue,
    /// Reads a key that is held.
    Get,
    /// Lists `size` keys.
    List,
    /// Gives the task's lock a new value of `size` bytes.
    Value,
    /// Takes and releases a new key with a minimum hold.
    MinHold,
    /// Opens a session, takes a lock, and closes the session.
    Session,
    /// Takes a lock, waits until the task's watch has reported that, and releases it.
    Watch,
    /// Each task is a worker of one group with `size` partitions, and waits until all have their shares.
    Group,
}

impl Feature {
    /// Returns its name in tables, and for the programs in `bench/interfaces`.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::Queue => "queue",
            Self::Get => "get",
            Self::List => "list",
            Self::Value => "value",
            Self::MinHold => "min-hold",
            Self::Session => "session",
            Self::Watch => "watch",
            Self::Group => "group",
        }
    }
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Job {
    pub(super) feature: Feature,
    pub(super) tasks: usize,
    pub(super) steps: usize,
    /// See `Feature`.
    pub(super) size: usize,
    /// The key or prefix that is read, or else the beginning of the keys that are locked.
    #[serde(skip)]
    pub(super) key: String,
}

impl Job {
    /// Returns a small and a large job of each feature. `scale` multiplies the large sizes.
    pub(super) fn all(seed: u64, scale: usize) -> Vec<Self> {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut pick = |range: RangeInclusive<usize>| rng.random_range(range);
        let crowd = scale * pick(150..=250);
        let jobs = [
            (Feature::Lock, 1, 150, 0),
            (Feature::Lock, crowd, 10, 0),
            (Feature::Queue, pick(4..=12), 10, 0),
            (Feature::Queue, 2 * crowd, 1, 0),
            (Feature::Get, 1, 300, 0),
            (Feature::Get, crowd, 20, 0),
            (Feature::List, 1, 40, pick(50..=200)),
            (Feature::List, 1, 1, scale * pick(40_000..=60_000)),
            (Feature::Value, 1, 200, pick(8..=64)),
            (Feature::Value, crowd, 10, pick(2_048..=4_096)),
            (Feature::MinHold, 1, 100, 0),
            (Feature::MinHold, crowd, 4, 0),
            (Feature::Session, 1, 100, 0),
            (Feature::Session, crowd, 4, 0),
            (Feature::Watch, 1, 100, 0),
            (Feature::Watch, crowd / 4, 10, 0),
            (Feature::Group, pick(2..=6), 1, pick(12..=48)),
            (Feature::Group, pick(48..=80), 1, pick(900..=1_024)),
        ];
        let job = |(feature, tasks, steps, size)| {
            let key = if feature == Feature::Get { HELD.to_owned() } else { listed(size) };
            Self { feature, tasks, steps, size, key }
        };
        jobs.map(job).into()
    }

    /// Returns the same job for one run, with keys of its own if it locks any.
    pub(super) fn for_run(&self, run: usize) -> Self {
        let reads = matches!(self.feature, Feature::Get | Feature::List);
        Self { key: if reads { self.key.clone() } else { format!("run/{run}") }, ..self.clone() }
    }

    /// Returns the key of a task.
    pub(super) fn key_of(&self, task: usize) -> String {
        match self.feature {
            Feature::Queue | Feature::Get | Feature::List | Feature::Group => self.key.clone(),
            _ => format!("{}/{task}", self.key),
        }
    }

    /// Returns what all tasks must report together: the keys that they have read, or else their steps.
    pub(super) const fn items(&self) -> usize {
        self.tasks * self.steps * if matches!(self.feature, Feature::List) { self.size } else { 1 }
    }

    /// Returns the number by which the job's time is divided.
    pub(super) const fn units(&self) -> usize {
        if matches!(self.feature, Feature::Group) { 1 } else { self.tasks * self.steps }
    }
}

/// The key that `Feature::Get` reads.
pub(super) const HELD: &str = "held";

fn listed(count: usize) -> String {
    format!("listed/{count}/")
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, Self { tasks, size, .. }) = (self.feature.name(), self);
        match (self.feature, tasks) {
            (Feature::List, _) => write!(f, "{name}, {size} keys"),
            (Feature::Group, _) => write!(f, "{name}, {size} partitions, {tasks} workers"),
            (Feature::Value, 1) => write!(f, "{name}, {size} bytes"),
            (Feature::Value, _) => write!(f, "{name}, {size} bytes, {tasks} tasks"),
            (_, 1) => write!(f, "{name}, alone"),
            _ => write!(f, "{name}, {tasks} tasks"),
        }
    }
}
