//! Real nodes on the benchmark's model of a network disk, where their syncs overlap.

use std::process::Command;

use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::loop_disk::LoopDisk;
use leasehold_harness::process::{alone, tool};
use leasehold_harness::skip;

#[test]
fn the_benchmark_measures_in_memory_and_on_network_disks() {
    let can_model = LoopDisk::probe().and_then(|()| std::fs::File::open("/dev/fuse"));
    if let Err(error) = can_model {
        return skip::unavailable("a network disk", &error);
    }
    let _alone = alone();
    // A slow machine may not serve the fixed rate, which then has no figures.
    let arguments =
        "storage --kinds memory,2ms --systems library,probe --cases 1,2000 --rounds 1 --seconds 1";
    let table =
        Command::new(tool("bench").expect("built")).args(arguments.split(' ')).succeeds().stdout();
    let rows = table.lines().filter(|line| line.starts_with("| network, 2 ms"));
    let writes = rows.map(|row| row.split('|').nth(7).expect("a column").trim().replace(',', ""));
    let writes: Vec<f64> = writes.map(|writes| writes.parse().unwrap_or(0.0)).collect();
    assert!(
        writes.len() == 4 && writes.iter().all(|writes| (1.0..3_000.0).contains(writes)),
        "{table}"
    );
}
