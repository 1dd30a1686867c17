//! What a cluster that grants nothing yet tells its operator. The log, `status` and a refused client print it.

use std::fmt;

use leasehold_protocol::ids::ClusterId;
use leasehold_protocol::quarantine::Closure;

/// The explanation of a quarantine, given why the cluster is closed, if it is.
#[derive(Clone, Copy, Debug)]
pub struct QuarantineAdvice(pub Option<Closure>);

const REOPEN: &str = "run `leaseholdd reopen --dir DIR` with the newest directory from `init`, or without one, \
                      `leasehold reopen`: docs/operate/restore.md#reopen-the-cluster";

impl fmt::Display for QuarantineAdvice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(Closure::Empty) => write!(
                f,
                "the cluster has started on empty disks, and grants nothing until an operator opens it. If it is \
                 a new installation, run `leaseholdd open --dir DIR`, or without a directory from `init`, `leasehold end-quarantine CLUSTER_ID`. \
                 Otherwise check that the volumes are mounted. \
                 If the data is lost, restore a backup, or {REOPEN}"
            ),
            Some(Closure::Successor) => write!(
                f,
                "the cluster replaces an earlier one, whose last revocations it may lack, and grants nothing until \
                 an operator opens it. To do so, {REOPEN}"
            ),
            None => f.write_str(
                "the cluster is in quarantine: it grants nothing while locks of an earlier cluster may be valid",
            ),
        }
    }
}

/// Why this cluster is not opened as a new installation.
#[derive(Clone, Copy, Debug)]
pub struct QuarantineRefusal(pub Option<Closure>, pub ClusterId);

impl fmt::Display for QuarantineRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self(Some(Closure::Empty), cluster) => write!(
                f,
                "the cluster has started on empty disks, and the command does not name it. Check that the volumes \
                 are mounted. If data is lost, restore a backup, or {REOPEN}. Only if no earlier cluster has had \
                 clients, run this by hand: leasehold end-quarantine {cluster}"
            ),
            Self(closure @ Some(Closure::Successor), _) => QuarantineAdvice(closure).fmt(f),
            Self(None, _) => f.write_str(
                "the cluster follows a loss of data, and waits until the old leases are over. If you know that they \
                 are shorter, run `reopen` with --longest-ttl: docs/operate/restore.md#wait-for-the-quarantine",
            ),
        }
    }
}
