//! Both ends of the socket between `leasehold guard` and the programs that run under it. Public only
//! for the command line.
//!
//! Each client reports the leases of its sessions (`Reporter`). The guard collects them (`Ledger`),
//! and abandons them when all those processes have ended. A report that is lost or not understood
//! leaves its lease to expire. `docs/contributing/PROOFS.md#a-guard-ends-a-lease-early` has the argument for G1.

mod ledger;
mod message;
mod reporter;

pub use self::ledger::Ledger;
pub(crate) use self::reporter::Reporter;

/// The environment variable that names the inherited socket, as `DESCRIPTOR:DEVICE:INODE`.
pub const VARIABLE: &str = "LEASEHOLD_GUARD";
