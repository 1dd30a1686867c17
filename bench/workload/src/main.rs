//! A crowd on the Rust library's public API, with default settings. The library of this crate describes it.

use leasehold::Config;
use leasehold_workload::{Fault, Library, serve};

fn main() -> Result<(), Fault> {
    let plan = std::env::args().nth(1).ok_or("usage: workload PLAN; `bench` runs it")?;
    serve::<Library>(Config::from_env()?, serde_json::from_str(&plan)?, || 0)
}
