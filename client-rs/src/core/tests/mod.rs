//! Tests of the core on virtual time: against scripted replies, and against the real state machine
//! over an unreliable network.

mod recording;
mod rig;

mod batches;
mod cancels;
mod changes;
mod closing;
mod clusters;
mod costs;
mod detached;
mod hedged;
mod herds;
mod layers;
mod leases;
mod light;
mod lines;
mod members;
mod narrow;
mod outages;
mod overload;
mod patience;
mod pools;
mod progress;
mod retries;
mod rotation;
mod sessions;
mod shared_session;
mod sim;
mod stops;
mod versions;
mod watches;
