//! The transport without the lock logic, in virtual time.

mod detector;
mod lanes;
mod outages;
mod world;
