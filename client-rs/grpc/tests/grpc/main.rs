//! The gateway as a process, in front of real clusters.

mod contention;
mod foreign;
mod limits;
mod locks;
mod rig;
mod security;
mod streams;
