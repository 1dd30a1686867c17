//! Who this node is: its data directory and its cluster's birth.
//!
//! Owns the directory's lock, the files that say whose it is, and the rules by which fresh
//! directories become one cluster. It never opens a socket: the birth is a pure machine driven
//! over a transport of its caller. Invariants: one process per directory; a directory of a
//! cluster never changes its node, disk id, core count or birth record; every file is replaced whole and synced
//! before anything relies on it.

mod birth;
mod data_dir;
mod driver;
mod file;
mod first_start;
mod kept;
mod notice;
mod policy;
mod restore;

pub use self::birth::{Birth, BirthError, BirthStore, Mint, Promise, Step};
pub use self::data_dir::{CoreDir, DataDir, DataDirError, Inspected, Owner, Remains, is_own_entry};
pub use self::driver::{BirthTransport, found, join};
pub use self::file::FileError;
pub use self::first_start::{FIRST_START_NAME, FirstStart};
pub(crate) use self::kept::KEPT;
pub use self::kept::Kept;
pub use self::notice::Notice;
pub use self::policy::{delete_policy, load_policy, store_policy};
pub use self::restore::{Exhausted, POLICY_WAIT_MS, RestorePlan, quarantine_ms, token_base};

/// The date of this build, in Unix milliseconds: no cluster is born under an earlier clock.
pub fn build_unix_ms() -> u64 {
    let seconds: u64 = env!("LEASEHOLD_BUILD_UNIX_S").parse().expect("build.rs writes a number");
    seconds * 1000
}
