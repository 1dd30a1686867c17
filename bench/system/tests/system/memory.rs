//! Nodes with 512 MiB of memory, each in a control group, and clients that take all they can get
//! (G9). No node may end: what does not fit is refused, renewals and releases are served, and after a
//! crash all nodes start again in the same memory.

mod copies;
mod cores;
mod counts;
mod crowds;
pub(crate) mod fill;
mod hand_over;
mod log;
mod queues;
mod rig;
