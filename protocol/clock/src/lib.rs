//! Clocks for leases, which stay safe while a time service corrects the system's clock.
//! docs/contributing/PROOFS.md#clocks-under-correction has the argument.
//!
//! `Reading` measures the corrections. Clients add them up in a `FastClock`, which all threads
//! share, and nodes in one `Bounds` per thread. Each takes the function that reads the system's
//! clocks as an argument: `system_ns`, or a simulated machine in tests.
#![forbid(unsafe_code)]

#[cfg(target_os = "linux")]
mod bounds;
#[cfg(target_os = "linux")]
mod fast;
#[cfg(target_os = "linux")]
mod reading;
pub mod wait;

use std::time::Duration;

#[cfg(target_os = "linux")]
pub use self::{
    bounds::Bounds,
    fast::FastClock,
    reading::{Reading, system_ns},
};

/// Returns how long to sleep before the next look at the clock, in order to be at most 2 ms late
/// when `left` has passed. Timers run on the system's clock, which a time service may slow down by a
/// tenth.
pub fn sleep_for(left: Duration) -> Duration {
    if left <= Duration::from_millis(16) { left } else { left / 8 * 7 }
}
