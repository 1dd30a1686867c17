//! Raft groups on simulated nodes.

mod assumptions;
mod cluster;
mod confirm;
mod elections;
mod events;
mod faults;
mod gone;
mod peers;
mod pins;
mod progress;
mod recipes;
mod slow;
mod transfers;
mod turns;
