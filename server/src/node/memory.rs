//! How a node divides the memory that it may use (G9).
//!
//! Clients can make a node's state, log and buffers grow. Without limits, the kernel would kill the
//! process when the memory is used up. All nodes have the same state, so it would kill all of them,
//! and again after each restart. So each of the three has a share of the memory, beyond which the
//! node refuses more. The remaining memory is for the program, waiting requests and replies, past events
//! for watches, and idle connections.

use std::fs;
use std::path::Path;

/// Largest default share of a shard's state, in bytes.
const STATE_MAX: u64 = 1 << 30;

/// Limits in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// For the state of one shard, an eighth of the memory for all of them. A node has each twice
    /// while it installs a snapshot.
    pub state: u64,
    /// For the log of one core, a quarter for all of them.
    pub log: u64,
    /// For what the client connections of one core buffer, an eighth for all of them. Unanswered
    /// requests may take as much again, and replies for other cores about half as much.
    pub buffers: u64,
}

impl Shares {
    /// Divides `memory` bytes.
    pub fn of(memory: u64, shards: u32, cores: u32) -> Self {
        let (shards, cores) = (u64::from(shards), u64::from(cores));
        Self {
            state: (memory / 8 / shards).min(STATE_MAX),
            log: memory / 4 / cores,
            buffers: memory / 8 / cores,
        }
    }
}

/// Returns the memory that is left to divide. Files on a tmpfs count against the same limit: the log's take
/// up to twice its share, and the snapshots three times the state's.
/// They must also fit into the tmpfs.
pub(crate) fn for_process(memory: u64, data_dir: &Path) -> u64 {
    if !crate::disk::segment::is_in_memory(data_dir) {
        return memory;
    }
    let dir = std::path::absolute(data_dir).unwrap_or_default();
    let found = dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok());
    // A tmpfs without a limit reports the size 0.
    let size = found.map(|it| it.f_blocks.saturating_mul(it.f_frsize)).filter(|size| *size > 0);
    size.unwrap_or(u64::MAX).min(memory / 2)
}

/// Returns the memory that files on a tmpfs leave to the heap.
pub(crate) fn for_heap(memory: u64, data_dir: &Path) -> u64 {
    if crate::disk::segment::is_in_memory(data_dir) {
        memory - for_process(memory, data_dir)
    } else {
        memory
    }
}

/// Returns how much memory this process may use, in bytes: all of the machine's, or less if a control
/// group limits it.
pub(crate) fn available() -> u64 {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = groups.lines().filter_map(|line| limit_of(Path::new("/sys/fs/cgroup"), line));
    limits.chain(machine()).min().unwrap_or(u64::MAX)
}

fn machine() -> Option<u64> {
    let info = fs::read_to_string("/proc/meminfo").ok()?;
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(total.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

/// Returns the memory limit of a group and those above it. `line` names the group as
/// `/proc/self/cgroup` does: `NUMBER:CONTROLLERS:PATH`, without controllers in the second version of
/// control groups.
fn limit_of(root: &Path, line: &str) -> Option<u64> {
    lowest_setting(root, line, "memory", ["memory.limit_in_bytes", "memory.max"])
}

/// Returns whether a control group limits this process's processor time.
pub(crate) fn has_cpu_quota() -> bool {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    groups.lines().any(|line| quota_of(Path::new("/sys/fs/cgroup"), line).is_some())
}

fn quota_of(root: &Path, line: &str) -> Option<u64> {
    lowest_setting(root, line, "cpu", ["cpu.cfs_quota_us", "cpu.max"])
}

/// `files` are those of the first and of the second version. `-1` and `max` stand for no limit.
fn lowest_setting(root: &Path, line: &str, controller: &str, files: [&str; 2]) -> Option<u64> {
    let mut parts = line.splitn(3, ':').skip(1);
    let (controllers, path) = (parts.next()?, parts.next()?);
    let (hierarchy, file) = match controllers {
        "" => (root.to_owned(), files[1]),
        _ if controllers.split(',').any(|it| it == controller) => (root.join(controller), files[0]),
        _ => return None,
    };
    // In a container the path may be one of the machine, and only the top directory be there.
    let groups = Path::new(path.trim_start_matches('/')).ancestors();
    let texts = groups.flat_map(|group| fs::read_to_string(hierarchy.join(group).join(file)));
    texts.filter_map(|text| text.split_whitespace().next()?.parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_all_groups_above_counts() {
        let root = tempfile::tempdir().expect("a directory");
        let set = |file: &str, text: &str| {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().expect("it has one")).expect("made");
            fs::write(file, text).expect("written");
        };
        set("memory.max", "max\n");
        set("system/memory.max", "5000\n");
        set("system/lock/memory.max", "7000\n");
        set("memory/memory.limit_in_bytes", "9223372036854771712\n");
        set("memory/lock/memory.limit_in_bytes", "3000\n");
        set("cpu.max", "max 100000\n");
        set("system/cpu.max", "200000 100000\n");
        set("cpu/cpu.cfs_quota_us", "-1\n");
        set("cpu/lock/cpu.cfs_quota_us", "50000\n");
        let lines = ["0::/", "0::/system/lock", "3:cpu,cpuacct:/", "3:cpu,cpuacct:/lock"];
        let quotas = lines.map(|line| quota_of(root.path(), line));
        assert_eq!(quotas, [None, Some(200_000), None, Some(50_000)]);
        let limit = |line| limit_of(root.path(), line);
        assert_eq!(limit("0::/system/lock"), Some(5_000));
        assert_eq!(limit("0::/"), None);
        assert_eq!(limit("4:cpu,memory:/lock"), Some(3_000));
        assert_eq!(limit("4:memory:/of/the/machine"), Some(9_223_372_036_854_771_712));
        assert_eq!(limit("5:cpu:/lock"), None);
    }

    #[test]
    fn this_machine_has_memory() {
        assert!((1 << 20..1 << 50).contains(&available()));
    }

    #[test]
    fn shards_and_cores_divide_what_there_is() {
        let shares = Shares::of(512 << 20, 4, 2);
        assert_eq!(shares, Shares { state: 16 << 20, log: 64 << 20, buffers: 32 << 20 });
        assert_eq!(Shares::of(1 << 40, 1, 1).state, STATE_MAX);
    }
}
