//! What a process has used: processor time and context switches, as the kernel counts them.
//!
//! Reads `/proc` only, so it works on any process of the same user and slows none of them down.

use std::fs;
use std::io;
use std::iter::Sum;
use std::net::SocketAddr;
use std::ops::Sub;
use std::path::Path;

use leasehold_harness::clock::now_ns;
use serde::{Deserialize, Serialize};

/// The unit of processor times in `/proc`: 10 ms on all processors for which Leasehold is built.
const TICK_NS: u64 = 10_000_000;

/// Totals of a process at one moment, or the difference between two moments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Processor time in user mode, in nanoseconds. The kernel reports it in steps of 10 ms.
    pub user_ns: u64,
    /// Processor time in the kernel, in nanoseconds.
    pub system_ns: u64,
    /// How often a thread gave up its core to wait. Threads that ended do not count.
    pub waits: u64,
}

impl Usage {
    /// Reads the totals of a running process.
    pub fn of(pid: u32) -> io::Result<Self> {
        let process = Path::new("/proc").join(pid.to_string());
        let stat = fs::read_to_string(process.join("stat"))?;
        let (user, system) = ticks(&stat).ok_or(io::ErrorKind::InvalidData)?;
        let mut waits = 0;
        for task in fs::read_dir(process.join("task"))? {
            // A thread may end between the listing and the look at it.
            let status = fs::read_to_string(task?.path().join("status")).unwrap_or_default();
            waits += voluntary_switches(&status).unwrap_or(0);
        }
        Ok(Self { user_ns: user * TICK_NS, system_ns: system * TICK_NS, waits })
    }

    /// Processor time in both modes, in nanoseconds.
    pub const fn cpu_ns(self) -> u64 {
        self.user_ns + self.system_ns
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            user_ns: self.user_ns.saturating_sub(earlier.user_ns),
            system_ns: self.system_ns.saturating_sub(earlier.system_ns),
            waits: self.waits.saturating_sub(earlier.waits),
        }
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(usages: I) -> Self {
        usages.fold(Self::default(), |sum, usage| Self {
            user_ns: sum.user_ns + usage.user_ns,
            system_ns: sum.system_ns + usage.system_ns,
            waits: sum.waits + usage.waits,
        })
    }
}

/// What a client and the nodes that serve it have used.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Used {
    /// The client.
    pub client: Usage,
    /// The nodes, the leader first. Empty if their processes are not known.
    pub nodes: Vec<Usage>,
    /// Steal time of an average core, in nanoseconds: how long the host kept this virtual machine
    /// waiting.
    pub steal_ns: u64,
}

impl Used {
    /// Reads the totals of these processes.
    pub fn of(client: u32, nodes: &[u32]) -> io::Result<Self> {
        let nodes = nodes.iter().copied().map(Usage::of).collect::<io::Result<_>>()?;
        let steal_ns = steal_ns(&fs::read_to_string("/proc/stat")?).unwrap_or(0);
        Ok(Self { client: Usage::of(client)?, nodes, steal_ns })
    }

    /// The same with the calling process as the client.
    pub fn own(nodes: &[u32]) -> io::Result<Self> {
        Self::of(std::process::id(), nodes)
    }

    /// Processor time of the leader, of an average follower and of the client, in nanoseconds.
    pub fn cpu_ns(&self) -> [u64; 3] {
        let mut nodes = self.nodes.iter().map(|node| node.cpu_ns());
        let leader = nodes.next().unwrap_or(0);
        let followers = nodes.len().max(1) as u64;
        [leader, nodes.sum::<u64>() / followers, self.client.cpu_ns()]
    }
}

impl Sub for Used {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        let nodes = self.nodes.into_iter().zip(earlier.nodes).map(|(now, then)| now - then);
        let steal_ns = self.steal_ns.saturating_sub(earlier.steal_ns);
        Self { client: self.client - earlier.client, nodes: nodes.collect(), steal_ns }
    }
}

/// What a run counts besides the use of processors.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Count {
    /// TCP segments of the whole host, including bare acknowledgements and retransmissions.
    Packets,
    NodeCalls,
    ClientCalls,
    NodeAllocations,
    /// Bytes of all nodes.
    Logged,
    Received,
    Sent,
}

/// All counts of a run at one moment, or their differences between two moments.
#[derive(Clone, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) seconds: f64,
    pub(crate) used: Used,
    /// By `Count`.
    pub(crate) counts: [Option<f64>; 7],
}

impl Totals {
    pub(crate) fn of(clients: &[u32], nodes: &[u32], counts: [Option<f64>; 7]) -> io::Result<Self> {
        let client = clients.iter().copied().map(Usage::of).sum::<io::Result<_>>()?;
        let used = Used { client, ..Used::own(nodes)? };
        Ok(Self { seconds: now_ns() as f64 / 1e9, used, counts })
    }

    /// Returns NaN if it was not counted.
    pub(crate) fn count(&self, count: Count) -> f64 {
        self.counts[count as usize].unwrap_or(f64::NAN)
    }

    pub(crate) fn node_waits(&self) -> f64 {
        self.used.nodes.iter().map(|node| node.waits as f64).sum()
    }

    /// Returns the processor time of all nodes, in microseconds.
    pub(crate) fn nodes_us(&self) -> f64 {
        self.used.nodes.iter().map(|node| node.cpu_ns() as f64 / 1e3).sum()
    }
}

impl Sub for Totals {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        let counts =
            std::array::from_fn(|index| Some(self.counts[index]? - earlier.counts[index]?));
        Self { seconds: self.seconds - earlier.seconds, used: self.used - earlier.used, counts }
    }
}

/// On loopback, every segment that is sent is also received.
pub(crate) fn tcp_segments() -> Option<f64> {
    let snmp = fs::read_to_string("/proc/thread-self/net/snmp").ok()?;
    let mut lines = snmp.lines().filter(|line| line.starts_with("Tcp:"));
    let (names, values) = lines.next().zip(lines.next())?;
    names.split(' ').zip(values.split(' ')).find(|(name, _)| *name == "InSegs")?.1.parse().ok()
}

/// Returns how many connections the calling thread's host has to the ports of these addresses.
pub(crate) fn connections_to(endpoints: &[SocketAddr]) -> io::Result<usize> {
    const ESTABLISHED: &str = "01";
    let ends: Vec<_> =
        endpoints.iter().map(|to| format!(":{:04X} {ESTABLISHED} ", to.port())).collect();
    let table = fs::read_to_string("/proc/thread-self/net/tcp")?;
    Ok(table.lines().filter(|line| ends.iter().any(|end| line.contains(end))).count())
}

/// User and system time from `/proc/PID/stat`. The program's name comes before them, in
/// parentheses, and may itself contain spaces and parentheses.
fn ticks(stat: &str) -> Option<(u64, u64)> {
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ').skip(11).map(str::parse::<u64>);
    Some((fields.next()?.ok()?, fields.next()?.ok()?))
}

/// `/proc/stat` has a line with the sums of all cores, and then one for each core.
fn steal_ns(stat: &str) -> Option<u64> {
    let mut lines = stat.lines().filter(|line| line.starts_with("cpu"));
    let ticks: u64 = lines.next()?.split_whitespace().nth(8)?.parse().ok()?;
    (ticks * TICK_NS).checked_div(lines.count() as u64)
}

fn voluntary_switches(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
    line.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_harness::clock::Deadline;
    use leasehold_harness::cluster::PATIENCE;
    use leasehold_harness::process::{POLL, Process};

    #[test]
    fn times_are_found_behind_any_name() {
        let stat = "12 (a b) c) S 1 12 12 0 -1 4194304 100 0 0 0 345 67 0 0 20 0 1 0 99";
        assert_eq!(ticks(stat), Some((345, 67)));
    }

    #[test]
    fn followers_count_with_their_average() {
        let usage = |user_ns| Usage { user_ns, system_ns: 1, waits: 0 };
        let nodes = vec![usage(99), usage(9), usage(29)];
        let used = Used { client: usage(4), nodes, steal_ns: 0 };
        assert_eq!(used.cpu_ns(), [100, 20, 5]);
        assert_eq!(Used { nodes: Vec::new(), ..used }.cpu_ns(), [0, 0, 5]);
    }

    /// In a process of its own: here, the sum would fall whenever another test's thread ends.
    #[test]
    fn a_wait_is_counted() {
        let mut command = std::process::Command::new("sleep");
        command.arg("1000");
        let sleeper = Process::spawn(command).expect("sleep exists");
        let deadline = Deadline::after(PATIENCE);
        while Usage::of(sleeper.pid()).expect("read").waits == 0 {
            assert!(!deadline.passed(), "no wait was counted");
            std::thread::sleep(POLL);
        }
    }
}
