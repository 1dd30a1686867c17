//! An ordinary program on the library's public API, with default settings. The library of this crate describes it.

mod record;
mod roles;

use std::error::Error;
use std::io;

use leasehold_workload::Plan;

fn main() -> Result<(), Box<dyn Error>> {
    let plan = std::env::args().nth(1).ok_or("usage: workload PLAN; `make scorecard` runs it")?;
    let plan: Plan = serde_json::from_str(&plan)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(roles::start(plan))?;
    // On a thread of its own, because the runtime may be too busy to answer on time.
    std::thread::spawn(|| {
        let mut orders = io::stdin().lines();
        println!();
        orders.next();
        record::begin();
        orders.next();
        println!(
            "{}",
            serde_json::to_string(&record::report()).expect("a report has only numbers")
        );
        // Dropping all tasks would take seconds.
        std::process::exit(0)
    });
    runtime.block_on(std::future::pending())
}
