//! Nodes under the limits of a container.

use std::time::Duration;

use leasehold_bench::load::{Client, Mode, Plan, Target};
use leasehold_harness::bare::scaled;
use leasehold_harness::cgroup::Group;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::doctor::{self, Report};
use leasehold_harness::slow_disk::SlowDisk;
use leasehold_harness::stall;
use leasehold_harness::{process, skip};

/// What is left of the default election timeout after a node has waited half a period for its quota.
const SPARE: Duration = stall::DEFAULT_ELECTION.saturating_sub(Duration::from_millis(50));

/// A node that has used up its quota does not run at all until the next period begins.
#[test]
fn half_a_core_causes_no_election_under_load() {
    let _alone = process::alone();
    stall::unless_stalled(SPARE, || {
        for io in ["auto", "epoll"] {
            let groups: Vec<Group> = match (0..3).map(|_| Group::with_cpu(50)).collect() {
                Ok(groups) => groups,
                Err(error) => return skip::unavailable("CPU quotas", &error),
            };
            // If only the leader reaches its quota, it would rightly hand over.
            let spec = Spec::with_default_timings().flag("io", io).flag("auto-transfer", "false");
            let cluster = Cluster::start(spec).expect("a cluster");
            for (id, group) in cluster.ids().zip(&groups) {
                group.add(cluster.pid(id).expect("it runs")).expect("moved");
            }
            let (target, term) = (Target::of(&cluster).expect("a leader"), cluster.newest_term());
            let plan = Plan {
                mode: Mode::Closed { in_flight: 256 },
                connections: 8,
                keys: 512,
                ttl_ms: 15_000,
                value_len: 0,
                warm_up_ms: 0,
                run_ms: scaled(10_000, 60_000),
            };
            let outcome = target.run(Client::Bare, plan).expect("it runs");
            let throttled = groups.iter().map(|group| group.throttled_periods().expect("readable"));
            let throttled: Vec<_> = throttled.collect();
            println!("{io}: {:.0} operations/s, throttled {throttled:?} times", outcome.ops_per_s);
            assert_eq!(cluster.newest_term(), term, "{io}: {}", cluster.log(1));
            assert!(throttled.iter().any(|count| *count > 0), "INVALID: no node reached its quota");
        }
    });
}

#[test]
fn the_doctor_names_a_slow_disk_and_too_little_memory() {
    let cluster = Cluster::prepare(Spec { nodes: 1, ..Spec::default() }).expect("directories");
    let doctor = doctor::instead_of(&cluster.command(1).expect("a command"), &[]);
    match SlowDisk::new(cluster.path(), 12) {
        Ok(disk) => {
            Report::of(disk.start(&doctor)).has("sync", "warning", &["the disk is slow", "SSD"]);
        }
        Err(error) => skip::unavailable("disk throttling", &error),
    }
    match Group::with_memory(256 << 20) {
        Ok(group) => {
            Report::of(group.start(&doctor)).has("limits", "warning", &["256 MiB", "512 MiB"]);
        }
        Err(error) => skip::unavailable("memory limits", &error),
    }
}
