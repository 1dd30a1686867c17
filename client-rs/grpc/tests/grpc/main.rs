//! The gateway as a process, in front of real clusters.

mod compat;
mod endings;
mod foreign;
mod labels;
mod limits;
mod locks;
mod rig;
mod security;
mod slow_maxima;
mod starvation;
mod streams;
