//! Exit codes, JSON output and variables of `group`, `guard` and `lock --min-hold`.

use std::fs;

use leasehold_harness::process::beside_others;

use crate::commands::{add_commands, leasehold};
use crate::listing::Listing;
use crate::run::{Running, start_cluster};

/// Fails once. Then prints the variables that the worker has set, and waits.
const JOB: &str = r"mkdir began 2>/dev/null && exit 3
env | grep -E '^LEASEHOLD_(PARTITIONS?|GROUP|KEY)=' | sed 's/^/sets /'
echo ${LEASEHOLD_TOKEN:+sets LEASEHOLD_TOKEN}
echo working; exec sleep 600";

#[test]
fn groups_guards_and_minimum_holds_end_as_before() {
    let _slot = beside_others();
    let cluster = start_cluster(1);
    let mut listing = Listing::default();
    fs::write(cluster.path().join("job"), JOB).expect("a script");
    fs::write(cluster.path().join("crash"), "kill -9 $$").expect("a script");
    let args = "group run orders --partitions 1 -- sh job";
    let worker = Running::start(leasehold(&cluster, args));
    worker.wait_for("working");
    let lines = [
        "group show orders",
        "group show unknown",
        "group run orders --partitions 2 -- true",
        "group run none --partitions 0 -- true",
        "group run missing --partitions 1 -- ./no-such-program",
        "guard -- true",
        "guard -- false",
        "guard -- sh crash",
        "guard -- ./secret",
        "guard -- ./no-such-program",
        "lock once --min-hold 5m -- true",
        "lock once --min-hold 5m --try -- true",
    ];
    add_commands(&mut listing, &cluster, &lines);
    let output = worker.terminate();
    listing.add_output(args, &output);
    for line in output.stdout.lines().filter(|line| line.starts_with("sets ")) {
        listing.add(args, line);
    }
    listing.check("supervisors");
}
