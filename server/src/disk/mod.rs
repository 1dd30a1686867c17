//! Files: the production side of the `Disk` seam.

mod helper;
pub mod linux;
pub mod segment;
pub mod sigbus;
