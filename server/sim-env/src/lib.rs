//! The environment of the tests that use only simulated components.

pub mod disk;
pub mod net;
pub mod rt;

use std::time::Duration;

use leasehold_env::Env;
use openraft_rt::AsyncRuntime;
use rand::Rng as _;

use crate::disk::SimDisk;
use crate::net::SimHost;
use crate::rt::{SimClock, SimRt, WorldConfig};

/// The simulated runtime, clock, disk and network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimEnv;

impl Env for SimEnv {
    type Rt = SimRt;
    type Clock = SimClock;
    type Disk = SimDisk;
    type Net = SimHost;

    /// The other thread may be starved, so the work takes up to half a second.
    async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
        sleep_ms(SimRt::thread_rng().next_u64() % 500).await;
        work()
    }
}

/// Runs `test` in its own simulated world. Tasks that still run at its end are dropped, as by
/// SIGKILL.
pub fn run<T>(seed: u64, test: impl Future<Output = T>) -> T {
    SimRt::with_config(seed, WorldConfig::default()).block_on(test)
}

/// Lets time pass in the simulated world.
pub async fn sleep_ms(ms: u64) {
    SimRt::sleep(Duration::from_millis(ms)).await;
}
