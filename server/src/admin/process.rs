//! What the operating system knows about this process and its disk. It is read whenever the metrics
//! are requested, so nothing of it costs the cores anything.

use std::fs;
use std::path::Path;

use rustix::fs::statvfs;
use rustix::process::{Resource, getrlimit};

/// The unit in which Linux shows times to programs; the same on x86-64 and on ARM.
const TICKS_PER_SECOND: u64 = 100;

/// A metric of the whole process, in Prometheus' own names where there are some.
pub(super) struct ProcessFamily {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    /// Returns the present value; `None` if the system does not tell.
    pub(super) value: fn(data_dir: &Path) -> Option<u64>,
}

/// All metrics of the process.
pub(super) const PROCESS_FAMILIES: &[ProcessFamily] = &[
    ProcessFamily {
        name: "process_start_time_seconds",
        help: "Start of the process in Unix time.",
        value: |_| {
            let read = |path| fs::read_to_string(path).ok();
            started_at(&read("/proc/self/stat")?, &read("/proc/stat")?)
        },
    },
    ProcessFamily {
        name: "process_resident_memory_bytes",
        help: "Memory that the process uses.",
        value: |_| resident_bytes(&fs::read_to_string("/proc/self/status").ok()?),
    },
    ProcessFamily {
        name: "process_open_fds",
        help: "Open file descriptors.",
        // One of them belongs to this look.
        value: |_| Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64 - 1),
    },
    ProcessFamily {
        name: "process_max_fds",
        help: "Maximum number of open file descriptors.",
        value: |_| getrlimit(Resource::Nofile).current,
    },
    ProcessFamily {
        name: "leasehold_disk_free_bytes",
        help: "Free space on the data directory's file system (the fullest, if there are several).",
        value: |data_dir| disk(data_dir).map(|disk| disk.free),
    },
    ProcessFamily {
        name: "leasehold_disk_size_bytes",
        help: "Size of the data directory's file system.",
        value: |data_dir| disk(data_dir).map(|disk| disk.size),
    },
];

/// A file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileSystem {
    free: u64,
    size: u64,
}

/// Looks at the data directory's file system, and at those that its cores may have for themselves.
fn disk(data_dir: &Path) -> Option<FileSystem> {
    let inside = fs::read_dir(data_dir).ok()?.flatten().map(|entry| entry.path());
    fullest(inside.chain([data_dir.to_owned()]).filter_map(|path| {
        let disk = statvfs(&path).ok()?;
        Some(FileSystem {
            free: disk.f_bavail * disk.f_frsize,
            size: disk.f_blocks * disk.f_frsize,
        })
    }))
}

/// Returns the file system of which the smallest part is free.
fn fullest(disks: impl Iterator<Item = FileSystem>) -> Option<FileSystem> {
    let free_part = |disk: &FileSystem| disk.free as f64 / disk.size as f64;
    disks.min_by(|a, b| free_part(a).total_cmp(&free_part(b)))
}

/// Finds the start of a process in its own figures and in those of the system.
fn started_at(process: &str, system: &str) -> Option<u64> {
    // The name in parentheses is the process's own choice and may contain anything.
    let (_, fields) = process.rsplit_once(") ")?;
    let ticks: u64 = fields.split(' ').nth(19)?.parse().ok()?;
    let boot = system.lines().find_map(|line| line.strip_prefix("btime "))?;
    Some(boot.parse::<u64>().ok()? + ticks / TICKS_PER_SECOND)
}

/// Finds the resident memory in a process's status file.
fn resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_file_system_counts() {
        let [large, small] = [(30, 1_000), (20, 40)].map(|(free, size)| FileSystem { free, size });
        assert_eq!(fullest([small, large].into_iter()), Some(large));
        assert_eq!(fullest([large, small].into_iter()), Some(large));
    }

    #[test]
    fn the_system_tells_everything() {
        let dir = tempfile::tempdir().unwrap();
        for family in PROCESS_FAMILIES {
            assert!((family.value)(dir.path()).is_some_and(|value| value > 0), "{}", family.name);
        }
        assert_eq!(resident_bytes("VmHWM:\t 9 kB\nVmRSS:\t  1234 kB\n"), Some(1234 * 1024));
        let process = "7 (a) b) S 1 7 7 0 -1 4 5 0 0 0 1 2 0 0 20 0 9 0 12345 99 8\n";
        assert_eq!(started_at(process, "cpu 1 2\nbtime 1700000000\n"), Some(1_700_000_123));
    }
}
