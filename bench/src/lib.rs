//! Measures Leasehold from outside: load, costs per operation, failover, and other lock services
//! for comparison.

mod apart;
pub mod charts;
pub mod compare;
pub mod costs;
pub mod failover;
pub mod growth;
#[cfg(feature = "peers")]
pub mod interfaces;
/// Times every feature through every interface, in a build with the feature `peers`.
#[cfg(not(feature = "peers"))]
pub mod interfaces {
    mod options;
    pub use options::Options;
}
pub mod load;
pub mod neighbours;
pub mod network;
pub mod page;
pub mod probe;
pub mod scorecard;
pub mod stats;
pub mod storage;
mod svg;
pub mod syscalls;
pub mod takeover;
pub mod timeline;
pub mod train;
pub mod usage;
pub mod watching;
