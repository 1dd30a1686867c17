//! Files: the production side of the `Disk` seam.

pub(crate) mod helper;
pub mod linux;
pub mod segment;
pub mod sigbus;
