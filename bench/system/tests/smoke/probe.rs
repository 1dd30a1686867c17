//! The limit probe replicates and syncs: what it answers is in the logs of a majority.

use leasehold_bench::load::{Mode, Plan};
use leasehold_bench::probe::{Probe, REQUEST_LEN};

#[test]
fn answered_requests_are_in_the_logs_of_a_majority() {
    let probe = Probe::start().expect("three nodes");
    let plan = Plan {
        mode: Mode::Closed { in_flight: 4 },
        connections: 4,
        keys: 0,
        ttl_ms: 0,
        value_len: 0,
        warm_up_ms: 0,
        run_ms: 300,
    };
    let outcome = probe.run(plan).expect("answers");
    assert!(outcome.operations > 0);
    let logged = probe.logs().map(|log| {
        let bytes = std::fs::read(log).expect("the log exists");
        bytes.iter().filter(|byte| **byte != 0).count() as u64
    });
    let at_least = outcome.operations * REQUEST_LEN as u64;
    assert!(logged[0] >= at_least, "the leader logged {logged:?}, not {at_least}");
    assert!(logged[1].max(logged[2]) >= at_least, "no follower has it: {logged:?}");
}
