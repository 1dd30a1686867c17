//! The commands of `bench`: their options, cases and figures. See also docs/contributing/BENCHMARKS.md.

pub mod costs;
pub mod crash;
pub mod failures;
pub mod fleet;
pub mod holders;
pub mod loads;
pub mod neighbours;
pub mod train;

use std::io;
use std::time::Duration;

use crate::report::Report;
use crate::rounds::Rounds;
use crate::systems::System;

/// A turn of a light user may take so long before it delays another.
const LIGHT_PERIOD: Duration = Duration::from_secs(15);
const WARM_UP: Duration = Duration::from_secs(2);
const BESIDE_ETCD: &[System] = &[System::Library, System::Etcd];

/// The regular measurement: steady and full loads, a fleet, and failover.
pub fn smoke(rounds: &Rounds, report: &mut Report) -> io::Result<()> {
    loads::smoke(rounds, report)?;
    fleet::small(rounds, report)?;
    failures::smoke(rounds, report)
}
