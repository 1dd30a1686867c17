//! The transport without the lock logic, in virtual time.

mod detector;
mod outages;
mod world;
