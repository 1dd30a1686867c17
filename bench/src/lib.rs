//! Measures Leasehold from outside, and other lock services beside it.
//!
//! A measurement is a *system* in a *setting*, which together make a `stage`; *crowds* of clients on it
//! (`leasehold_workload`); and an `event`. `run` measures that once, `figures` says what it has shown, and `rounds`
//! repeats it for all systems in turn. The commands are `presets` of these, and the `scorecard` combines them.

mod apart;
mod charts;
mod event;
mod figures;
pub mod instructions;
#[cfg(feature = "peers")]
pub mod interfaces;
/// Times every feature through every interface, in a build with the feature `peers`.
#[cfg(not(feature = "peers"))]
pub mod interfaces {
    mod options;
    pub use options::Options;
}
pub mod load;
pub mod page;
pub mod presets;
pub mod probe;
mod program;
pub mod report;
pub mod rounds;
mod run;
pub mod scorecard;
mod sleeper;
mod stage;
pub mod stats;
pub mod storage;
mod svg;
pub mod syscalls;
pub mod systems;
pub mod usage;
