//! The nodes' storage: memory, the local disk, and models of network disks.

mod disks;
pub mod network_disk;

pub use self::disks::{Disks, Kind};
