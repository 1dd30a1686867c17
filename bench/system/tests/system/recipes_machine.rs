//! Other systems' faults in disks, `io_uring` and the runtime, reproduced on real processes.
//! `LEASEHOLD_LONG=1` selects the long form.

mod crowds;
mod disk;
mod file_systems;
mod refusals;
