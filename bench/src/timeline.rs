//! Memory and snapshots of the nodes during a long load. Both are read from files, because queries
//! would show in the highest latencies.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use leasehold_harness::cluster::Cluster;
use serde::Serialize;

use crate::page::number;

/// The state of the nodes at the end of one second.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Sample {
    resident: u64,
    anonymous: u64,
    /// Number of snapshots that node 1 has taken so far.
    snapshots: usize,
}

/// Runs `load` on another thread, and takes a sample each second until it ends.
pub fn during<T: Send>(
    cluster: &Cluster,
    load: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<(T, Vec<Sample>)> {
    let pids: Vec<u32> = cluster.ids().filter_map(|id| cluster.pid(id)).collect();
    std::thread::scope(|scope| {
        let load = scope.spawn(load);
        let (mut samples, mut snapshots) = (Vec::new(), BTreeSet::new());
        loop {
            std::thread::sleep(Duration::from_secs(1));
            if load.is_finished() {
                return Ok((load.join().expect("the load does not panic")?, samples));
            }
            let files =
                cluster.data_dir(1).join("core-0").read_dir()?.flatten().map(|file| file.path());
            snapshots
                .extend(files.filter(|path| path.extension().is_some_and(|end| end == "snap")));
            samples.push(Sample {
                resident: largest_memory(&pids, "VmRSS:")?,
                anonymous: largest_memory(&pids, "RssAnon:")?,
                snapshots: snapshots.len(),
            });
        }
    })
}

/// Returns a line with the highest memory in the first and the last whole minute, if there is one.
pub fn summary(samples: &[Sample]) -> Option<String> {
    let highest = |minute: &[Sample]| {
        let mb = |bytes: fn(&Sample) -> u64| {
            number(minute.iter().map(bytes).fold(0, u64::max) as f64 / 1e6)
        };
        format!("{} MB ({} without the mapped log)", mb(|it| it.resident), mb(|it| it.anonymous))
    };
    let mut minutes = samples.as_chunks::<60>().0.iter();
    let first = highest(minutes.next()?);
    let last = minutes.next_back().map(|minute| format!(",\nand {} in the last", highest(minute)));
    let (last, snapshots) = (last.unwrap_or_default(), samples.last()?.snapshots);
    Some(format!(
        "The largest node had up to {first} in the first minute{last}. \
         A node wrote {snapshots} snapshots.\n"
    ))
}

/// Returns the highest value of a field in the processes' `/proc/PID/status`, in bytes.
fn largest_memory(pids: &[u32], field: &str) -> io::Result<u64> {
    pids.iter().try_fold(0, |largest: u64, pid| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"));
        let kib = value.and_then(|value| value.trim().parse::<u64>().ok());
        Ok(largest.max(1_024 * kib.ok_or(io::ErrorKind::InvalidData)?))
    })
}
