//! Checks of the data directory's file system: its kind, its free space, and the time of a sync.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::statfs;

use super::{Check, Finding};
use crate::config::Config;
use crate::disk::segment::is_in_memory;
use crate::env::Clock;
use crate::node::memory::{self, Shares};
use crate::rt::clock::OsClock;

const FILE_SYSTEM: Check = Check("file-system");
const SYNC: Check = Check("sync");

/// The most that the log of one core takes.
const LOG_MB: u64 = 1_200;
/// With slower syncs, an acquire cannot stay below 20 ms under load.
const SYNC_SLOW: Duration = Duration::from_millis(10);
/// Syncs are measured so often, or for so long.
const SYNCS: usize = 31;
const SYNCS_TIME: Duration = Duration::from_secs(2);
/// Longest wait for that measurement.
const SYNCS_TIMEOUT: Duration = Duration::from_secs(6);

pub(super) fn check(config: &Config) -> Vec<Finding> {
    let dir = std::path::absolute(&config.process.data_dir).unwrap_or_default();
    // The node makes what is missing.
    let dir = dir.ancestors().find(|dir| dir.exists()).unwrap_or(&dir);
    let unusable = |check: Check, error: io::Error| {
        let remedy = "let the node's user write there, and run this as that user";
        check.failure(format_args!("{}: {error}", dir.display()), remedy)
    };
    let file_system = file_system(dir, config);
    let mut findings = file_system.unwrap_or_else(|error| vec![unusable(FILE_SYSTEM, error)]);
    findings.extend(on_tmpfs(config));
    findings.push(match median_sync_in_time(dir) {
        Some(median) => median.map_or_else(|error| unusable(SYNC, error), judge_sync),
        None => SYNC.warning(
            format_args!("the disk hangs or is very slow: syncs did not end in {SYNCS_TIMEOUT:?}"),
            "repair the disk, or find what keeps it busy",
        ),
    });
    findings
}

/// Checks what is, or must not be, on a tmpfs.
fn on_tmpfs(config: &Config) -> Vec<Finding> {
    let has_swap = std::fs::read_to_string("/proc/swaps").is_ok_and(|it| it.lines().count() > 1);
    let swaps = (has_swap && is_in_memory(&config.process.data_dir)).then(|| {
        let what = "this machine swaps, so a grant may wait for a disk after all";
        FILE_SYSTEM.warning(what, "turn swap off, or mount the tmpfs with noswap")
    });
    let keep_dir = config.process.keep_dir.as_deref().filter(|dir| is_in_memory(dir)).map(|dir| {
        let what = format_args!("{} is on tmpfs, which a reboot erases", dir.display());
        FILE_SYSTEM.warning(what, "put keep-dir on a persistent disk")
    });
    swaps.into_iter().chain(keep_dir).collect()
}

fn file_system(dir: &Path, config: &Config) -> io::Result<Vec<Finding>> {
    let found = statfs(dir)?;
    // The field's type differs between architectures; the numbers fit into 32 bits.
    let (name, drawback) = kind(found.f_type as u32);
    let place = format!("{} is on {name}", dir.display());
    let in_memory = is_in_memory(dir);
    let kind = match drawback {
        None => FILE_SYSTEM.ok(place),
        Some(_) if in_memory && config.cluster.rejoin => FILE_SYSTEM.ok(place),
        Some(drawback) => FILE_SYSTEM.warning(
            format_args!("{place}, {drawback}"),
            "put data-dir on a local ext4 or XFS, or see docs/operate/storage.md",
        ),
    };
    let free_mb = found.f_bavail.saturating_mul(found.f_frsize as u64) / 1_000_000;
    let (what, mut log_mb) =
        (format!("{free_mb} MB are free"), LOG_MB * u64::from(config.process.cores));
    if in_memory {
        // Its files take up to twice its share.
        let shares = Shares::of(memory::for_process(memory::available(), dir), 1, 1);
        log_mb = log_mb.min(2 * shares.log / 1_000_000);
    }
    let room = if free_mb < log_mb {
        FILE_SYSTEM.warning(what, format_args!("make room: the log alone can take {log_mb} MB"))
    } else {
        FILE_SYSTEM.ok(what)
    };
    Ok(vec![kind, room])
}

/// Returns the name of a kind of file system, and what speaks against it.
fn kind(magic: u32) -> (&'static str, Option<&'static str>) {
    let copies = Some("where a commit writes much more, and a full disk stops the node");
    let untested = Some("which is untested");
    match magic {
        0xef53 => ("ext4", None),
        0x5846_5342 => ("XFS", None),
        0x0102_1994 => ("tmpfs", Some("which a reboot erases")),
        0x794c_7630 => ("overlayfs", Some("which is usually deleted with its container")),
        0x9123_683e => ("btrfs", copies),
        0x2fc1_2fc1 => ("ZFS", untested),
        0x6969 => ("NFS", untested),
        0x6573_5546 => ("FUSE", untested),
        _ => ("a file system of another kind", untested),
    }
}

/// Measures on a thread of its own, so that a hung disk does not hold up the other checks.
fn median_sync_in_time(dir: &Path) -> Option<io::Result<Duration>> {
    let (owned, (sender, result)) = (dir.to_owned(), std::sync::mpsc::channel());
    match std::thread::Builder::new().spawn(move || sender.send(median_sync(&owned))) {
        Ok(_detached) => result.recv_timeout(SYNCS_TIMEOUT).ok(),
        Err(_) => Some(median_sync(dir)),
    }
}

/// Overwrites a page and syncs it, as a commit does, in a file without a name.
fn median_sync(dir: &Path) -> io::Result<Duration> {
    let file = tempfile::tempfile_in(dir)?;
    let commit = || {
        let began = OsClock.now();
        file.write_all_at(&[1; 4096], 0)?;
        file.sync_data().map(|()| OsClock.now().since(began))
    };
    // The first one allocates the page.
    commit()?;
    let mut times = Vec::new();
    while times.len() < SYNCS && times.iter().sum::<Duration>() < SYNCS_TIME {
        times.push(commit()?);
    }
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

fn judge_sync(median: Duration) -> Finding {
    let what = format!("a sync takes {:.2} ms", median.as_secs_f64() * 1e3);
    if median < SYNC_SLOW {
        return SYNC.ok(what);
    }
    SYNC.warning(
        format_args!("the disk is slow: {what}, and every grant waits for one"),
        "use an SSD that nothing else keeps busy, or choose TTLs of 10 s or more",
    )
}
