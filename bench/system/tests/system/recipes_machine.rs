//! Reported faults in disks, `io_uring` and the runtime, reproduced on real processes
//! (`docs/contributing/BUG_REPORTS.md` lists them). `LEASEHOLD_LONG=1` selects the long form.

mod crowds;
mod disk;
mod file_systems;
mod refusals;
