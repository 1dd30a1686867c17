//! What the scorecard and its program `workload` say to each other.
//!
//! The program gets a `Plan` as its argument, and prints an empty line when its load runs. The first line of its
//! input begins the measurement. At the second, it prints a `Report` and exits. Both are JSON.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The report counts the locks of each such period.
pub const SLICE: Duration = Duration::from_millis(50);

/// What the program does. In the roles before `Doomed`, each client also keeps one lock throughout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// One client takes 250 locks a second, whether or not earlier ones are answered, and times its calls.
    Light,
    /// One client has 1,000 tasks, each of which locks and releases a key of its own in a loop.
    Tasks,
    /// The same with a value of 4 KB in each lock.
    Values,
    /// Like `Tasks`, with 20 tasks on each client. Each client has a label of its own, like the processes of a job.
    Processes,
    /// Clients that only keep their locks, with the shortest TTL.
    Holders,
    /// The same, but few enough to be the smaller tenant beside `Flood`.
    FewHolders,
    /// Clients with one task each, on a runtime that 200 computing tasks keep busy.
    Busy,
    /// Clients with one task each, which queue for 8 keys.
    Contended,
    /// One client with 10,000 sessions, each with a label and a lock of its own. The scorecard kills it.
    Doomed,
    /// One more process of `Processes`, with 50,000 locks in 100 sessions. When the measurement begins, it times the
    /// close of its client. Each session whose locks are not free then is an error.
    Closer,
    /// Clients that connect 5 ms apart, and then each take a lock once a second.
    Newcomers,
    /// The same with more clients than a node of its scenario admits.
    Flood,
    /// They arrive like those, but each that gets in takes one lock and keeps it.
    Settlers,
}

impl Role {
    /// Returns the number of clients, each of which has its own connections.
    pub const fn clients(self) -> usize {
        match self {
            Self::Light | Self::Tasks | Self::Values | Self::Doomed | Self::Closer => 1,
            Self::Busy => 40,
            Self::Contended => 64,
            Self::FewHolders => 100,
            Self::Processes | Self::Newcomers => 200,
            Self::Flood => 500,
            Self::Holders => 600,
            Self::Settlers => 900,
        }
    }
}

/// The program's argument. The environment names the cluster and the credentials.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// What to do.
    pub role: Role,
    /// The shortest TTL that the cluster accepts.
    pub shortest_ttl: Duration,
}

/// What the program has seen since the measurement began.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The number of locks that were taken and released in each `SLICE`.
    pub served: Vec<u64>,
    /// The durations of the timed calls. An unfinished call counts with its age.
    pub latencies: Vec<Duration>,
    /// The number of calls that have failed.
    pub errors: u64,
    /// How many of the locks that it keeps throughout were lost.
    pub lost: u64,
}
