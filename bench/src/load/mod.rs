//! The load generator: many connections on one thread and one epoll instance. It speaks the
//! protocol directly, to measure the cluster and not a client library.
//!
//! A cycle is an acquire and, as soon as it is granted, its release; each of the two is an
//! operation. Keys are never contended. In the open loop every acquire has a time at which it is
//! due, and its latency counts from that time even if it could not be sent then. A stall of the
//! cluster therefore shows up in the latencies instead of slowing the generator down. In the closed
//! loop a fixed number of cycles is always in progress.
//!
//! `Target` also runs such loops through the C library, and through the Rust library within this process.

pub(crate) mod c;
mod connection;
pub(crate) mod library;
mod session;
mod target;

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::time::Duration;

use rustix::event::epoll;
use rustix::time::Timespec;
use serde::{Deserialize, Serialize};

use crate::stats::{Errors, Latencies, Summary};
use crate::usage::Used;
use leasehold_harness::clock::now_ns;

use connection::Connection;
pub use target::{Client, Target};

/// Longest sleep of the event loop, which is also how often renewals and timeouts are checked.
const TURN_NS_MAX: u64 = 20_000_000;

/// How requests are scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// A fixed number of operations is due each second, evenly spaced, regardless of their outcome.
    Open {
        /// Operations per second; half of them are acquires.
        ops_per_s: f64,
    },
    /// A fixed number of cycles is in progress on each connection.
    Closed {
        /// Cycles per connection.
        in_flight: usize,
    },
}

/// Parameters of one run.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// How requests are scheduled.
    pub mode: Mode,
    /// Number of connections, each with its own session.
    pub connections: usize,
    /// Number of keys per connection. It must exceed the number of cycles in progress on the
    /// connection, or its own acquires contend with each other. With 0, all cycles of the C library compete for one key.
    pub keys: usize,
    /// TTL of the sessions, in milliseconds. Sessions are renewed every quarter of it; a renewal
    /// that is not acknowledged ends the run with an error.
    pub ttl_ms: u32,
    /// Length of each hold's value, in bytes.
    pub value_len: usize,
    /// Length of the warm-up, which is not recorded, in milliseconds.
    pub warm_up_ms: u64,
    /// Length of the recorded part, in milliseconds.
    pub run_ms: u64,
}

impl Plan {
    /// Returns a closed loop without a warm-up.
    pub(crate) const fn closed(connections: usize, in_flight: usize, run_ms: u64) -> Self {
        let (mode, keys) = (Mode::Closed { in_flight }, 4 * in_flight);
        Self { mode, connections, keys, ttl_ms: 60_000, value_len: 0, warm_up_ms: 0, run_ms }
    }
}

/// What a run measured.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The plan.
    pub plan: Plan,
    /// Number of operations that succeeded within the recorded part.
    pub operations: u64,
    /// Successful operations per second.
    pub ops_per_s: f64,
    /// Latency of acquires, from the time they were due (open loop) or sent (closed loop) to the
    /// grant.
    pub acquire: Summary,
    /// Latency of releases, from the time they were sent.
    pub release: Summary,
    /// Numbers of refused or failed operations, by the error's name.
    pub errors: Errors,
    /// Number of acquires that were due in the recorded part and not granted by its end.
    pub unfinished: u64,
    /// What the generator, with its client library, and the nodes used in the recorded part.
    pub used: Used,
}

impl Outcome {
    pub(crate) fn new(plan: Plan, record: Record, unfinished: u64, used: Used) -> Self {
        let operations = record.acquire.len() + record.release.len();
        Self {
            plan,
            operations,
            ops_per_s: operations as f64 * 1e3 / plan.run_ms as f64,
            acquire: record.acquire.summary(),
            release: record.release.summary(),
            errors: record.errors,
            unfinished,
            used,
        }
    }
}

/// The measurements of a run in progress, shared by its connections.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// Operations count only if they were due, or sent, at or after this time.
    pub(crate) from_ns: u64,
    pub(crate) acquire: Latencies,
    pub(crate) release: Latencies,
    errors: Errors,
}

impl Record {
    pub(crate) fn new(from_ns: u64) -> Self {
        Self { from_ns, ..Self::default() }
    }
}

pub(crate) fn time_until(ns: u64) -> Duration {
    Duration::from_nanos(ns.saturating_sub(now_ns()))
}

/// Runs a plan against one node, which should lead the shard.
pub fn run(addr: SocketAddr, plan: Plan) -> io::Result<Outcome> {
    run_bare(addr, plan, &[])
}

/// The same, and measures what the processes `nodes` use.
fn run_bare(addr: SocketAddr, plan: Plan, nodes: &[u32]) -> io::Result<Outcome> {
    assert!(plan.connections > 0, "a run has connections");
    let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let mut connections = Vec::with_capacity(plan.connections);
    let keys: Vec<_> = (0..plan.connections).map(|index| connection::keys(index, plan)).collect();
    for (index, keys) in keys.into_iter().enumerate() {
        let connection = Connection::open(addr, index, plan, keys)?;
        let data = epoll::EventData::new_u64(index as u64);
        let interest = epoll::EventFlags::IN | epoll::EventFlags::OUT | epoll::EventFlags::ET;
        epoll::add(&epoll, connection.as_fd(), data, interest)?;
        connections.push(connection);
    }
    let start_ns = now_ns();
    let mut record = Record::new(start_ns + plan.warm_up_ms * 1_000_000);
    let end_ns = record.from_ns + plan.run_ms * 1_000_000;
    let mut used_from = None;
    for connection in &mut connections {
        connection.begin(start_ns);
    }
    let mut events =
        vec![
            epoll::Event { flags: epoll::EventFlags::empty(), data: epoll::EventData::new_u64(0) };
            plan.connections
        ];
    let mut now = start_ns;
    while now < end_ns {
        let mut due_ns = end_ns.min(now + TURN_NS_MAX);
        for connection in &mut connections {
            connection.turn(now, &mut record)?;
            due_ns = due_ns.min(connection.next_due_ns());
        }
        if used_from.is_none() && now >= record.from_ns {
            used_from = Some(Used::own(nodes)?);
        }
        let sleep = Duration::from_nanos(due_ns.saturating_sub(now_ns()));
        let timeout = Timespec::try_from(sleep).map_err(io::Error::other)?;
        let count = match epoll::wait(&epoll, &mut events[..], Some(&timeout)) {
            Ok(count) => count,
            Err(rustix::io::Errno::INTR) => 0,
            Err(error) => return Err(error.into()),
        };
        now = now_ns();
        for event in &events[..count] {
            connections[event.data.u64() as usize].readable(now, &mut record)?;
        }
    }
    let used = Used::own(nodes)? - used_from.map_or_else(|| Used::own(nodes), Ok)?;
    let unfinished = connections.iter().map(|c| c.unfinished(record.from_ns)).sum();
    let outcome = Outcome::new(plan, record, unfinished, used);
    let patience = Duration::from_millis(10 * plan.run_ms);
    connections.into_iter().try_for_each(|connection| connection.close(patience))?;
    Ok(outcome)
}
