//! Who this node is: its data directory and its cluster's birth.
//!
//! Owns the directory's lock, the files that say whose it is, and the rules by which fresh
//! directories become one cluster. It never opens a socket: `start` decides without I/O, and `node::start`
//! carries that out. Invariants: one process per directory; a directory of a
//! cluster never changes its node, disk id, core count or birth record; every file is replaced whole and synced
//! before anything relies on it.

mod advice;
mod birth;
mod clocks;
mod data_dir;
mod file;
mod heritage;
mod kept;
mod limits;
mod opening;
mod policy;
mod reason;
mod report;
mod restore;
mod start;
mod upkeep;

pub use self::advice::{QuarantineAdvice, QuarantineRefusal};
pub use self::birth::{BirthError, Promise, check_promise};
pub use self::clocks::{agreed_wall_ms, is_ahead, least_counter, token_base};
pub use self::data_dir::{CoreDir, DataDir, DataDirError, Inspected, Owner, Remains, is_own_entry};
pub use self::file::FileError;
pub use self::heritage::{Edition, Heritage, PendingRestore, Roster, STATEMENT_LASTS};
pub(crate) use self::kept::KEPT;
pub use self::kept::Kept;
pub use self::limits::RestoredLimits;
pub use self::opening::{Installation, accepts_as_installation};
pub use self::policy::{delete_policy, load_policy, store_policy};
pub use self::reason::{Missing, Reason, Remedy};
pub use self::report::{Offer, Report, Settings, Stage};
pub use self::restore::{Exhausted, RESTORE_WAIT_MS, RestorePlan, quarantine_ms};
pub use self::start::{Decision, Facts, PATIENCE, decide, is_absent};
pub use self::upkeep::{Learnt, Loaded};

/// The date of this build, in Unix milliseconds: no cluster is born under an earlier clock.
pub fn build_unix_ms() -> u64 {
    let seconds: u64 = env!("LEASEHOLD_BUILD_UNIX_S").parse().expect("build.rs writes a number");
    seconds * 1000
}
