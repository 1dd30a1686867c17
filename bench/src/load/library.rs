//! The closed loop through the Rust library in this process, on one thread, for counting instructions.

use std::io;
use std::time::Duration;

use leasehold::Config;
use leasehold_harness::random;
use leasehold_workload::{Crowd, Library, Step};

use super::{Mode, Outcome, Plan, Record};
use crate::usage::Used;

/// Runs a plan without its warm-up.
pub(crate) fn run(config: &Config, plan: Plan) -> io::Result<Outcome> {
    let Mode::Closed { in_flight } = plan.mode else {
        return Err(io::Error::other("the library runs closed loops only"));
    };
    let crowd =
        Crowd { has_one_thread: true, ..Crowd::of(plan.connections).closed(in_flight, Step::LOCK) };
    // The locks of an earlier run may still be held.
    let prefix = format!("{:x}", u32::from_le_bytes(random::bytes()));
    let started = leasehold_workload::Plan { crowd, prefix, program: "bench".to_owned() };
    crowd.runtime()?.block_on(async {
        let started = leasehold_workload::start::<Library>(config.clone(), started);
        let running = started.await.map_err(io::Error::other)?;
        running.begin();
        tokio::time::sleep(Duration::from_millis(plan.run_ms)).await;
        let (report, used) = (running.report(), Used::default());
        let acquire = report.answered.iter().map(|it| it.done_ns - it.due_ns).collect();
        let errors = report.failed.into_iter().map(|(_, text)| (text, 1)).collect();
        let outcome = Outcome::new(plan, Record { acquire, errors, ..Record::default() }, 0, used);
        // The releases are not timed.
        Ok(Outcome {
            operations: 2 * outcome.operations,
            ops_per_s: 2.0 * outcome.ops_per_s,
            ..outcome
        })
    })
}
