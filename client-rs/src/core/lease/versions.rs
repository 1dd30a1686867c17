//! The hold-set version: how a client notices that the set of holds of its lease has changed in the
//! cluster without its knowledge.
//!
//! A grant's reply names the version before and after that grant. A client that knows *before*
//! adopts *after*. Any other version means that something happened without this client's knowledge
//! (a grant whose reply was lost, a forced release). Then it reads its holds before it extends
//! anything.
//!
//! There is one exception. Renewals and grants use different connections. So a renewal's reply may
//! show an older version that this client has known, and has left since only by adopting grants one
//! by one. Such a reply proves the state at that version: every hold that it extends was held then,
//! and the holds granted since are under the same lease. It is accepted for the holds of that
//! version, but its version never replaces a newer one.
//!
//! Entering a hold again does not change the version, nor does releasing such an entry, and the
//! replies may arrive out of order. So a re-entry is known to be current only if the client is
//! still at exactly the version in its reply; otherwise the holds are read.

use leasehold_protocol::ids::HoldSetVersion;
use leasehold_protocol::outcome::Grant;
use leasehold_protocol::reply::HeldKey;

use crate::clock::BootTime;
use crate::core::op::OWN_GRANT;

/// What a grant's reply shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Adoption {
    /// The version is known: the hold is valid for as long as its lease.
    Current,
    /// The holds were read after the grant, and it was among them. A renewal must show that it is current.
    Listed,
    /// The holds must be read.
    Unknown,
}

/// How the version in a renewal's reply compares with the known one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Judgement {
    /// It is known, or was left only by adopting single grants: the holds of that version are extended.
    Known,
    /// Something happened without this client's knowledge.
    Other,
}

/// The known versions of a lease.
#[derive(Debug)]
pub(super) struct Versions {
    /// The version from which the known one was reached by adopting single grants.
    from: u64,
    known: u64,
    /// The highest version in any reply.
    seen: u64,
    pub(super) settled: bool,
    /// Holds from the last read whose grants were not reported yet.
    pub(super) unclaimed: Vec<HeldKey>,
    /// A renewal that was acknowledged at an unknown version.
    pub(super) parked: Option<(HoldSetVersion, BootTime)>,
}

impl Versions {
    pub(super) const fn new() -> Self {
        Self { from: 0, known: 0, seen: 0, settled: true, unclaimed: Vec::new(), parked: None }
    }

    /// Returns the versions for a hold's own lease, which starts with its only grant.
    pub(super) const fn of_own_lease() -> Self {
        let first = OWN_GRANT.0;
        let settled = true;
        Self {
            from: first,
            known: first,
            seen: first,
            settled,
            unclaimed: Vec::new(),
            parked: None,
        }
    }

    pub(super) const fn known(&self) -> HoldSetVersion {
        HoldSetVersion(self.known)
    }

    /// Whether the known version is certain, and is the highest in any reply.
    pub(super) const fn is_current(&self) -> bool {
        self.settled && self.seen == self.known
    }

    pub(super) fn judge(&mut self, version: HoldSetVersion) -> Judgement {
        self.seen = self.seen.max(version.0);
        if self.settled && (self.from..=self.known).contains(&version.0) {
            return Judgement::Known;
        }
        self.settled = false;
        Judgement::Other
    }

    /// Takes the versions in a grant of `keys` keys.
    #[inline]
    pub(super) fn take_grant(&mut self, grant: &Grant, keys: usize) -> Adoption {
        let is_reentry = grant.version_before == grant.version_after;
        let was_read_since = self.settled && !is_reentry && grant.version_after.0 <= self.from;
        if !was_read_since {
            self.adopt(grant);
            return if self.settled { Adoption::Current } else { Adoption::Unknown };
        }
        let tokens = grant.token.0..grant.token.0 + keys as u64;
        let before = self.unclaimed.len();
        self.unclaimed.retain(|held| !tokens.contains(&held.token.0));
        if self.unclaimed.len() + keys == before {
            return Adoption::Listed;
        }
        // It was not among the holds that were read, or another entry of the hold had been named already.
        self.unsettle();
        Adoption::Unknown
    }

    /// Adopts a grant or, if that is not possible, marks the holds as uncertain.
    fn adopt(&mut self, grant: &Grant) {
        let (before, after) = (grant.version_before.0, grant.version_after.0);
        self.seen = self.seen.max(after);
        if !self.settled || before != self.known {
            self.settled = false;
            return;
        }
        if after > before + 1 {
            self.from = after;
        }
        self.known = after;
    }

    /// Marks the known holds as uncertain.
    pub(super) const fn unsettle(&mut self) {
        self.settled = false;
    }

    /// Takes over the version of a read of the holds. They are certain again, unless a reply with a
    /// later version has arrived meanwhile.
    pub(super) fn read(&mut self, version: HoldSetVersion) {
        self.from = version.0;
        self.known = version.0;
        self.settled = version.0 >= self.seen;
    }
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::ids::{LeaseId, Revision, Token};

    use super::*;

    fn grant(before: u64, after: u64) -> Grant {
        Grant {
            lease: LeaseId(1),
            token: Token(1),
            revision: Revision(1),
            version_before: HoldSetVersion(before),
            version_after: HoldSetVersion(after),
            floor: Token(1),
        }
    }

    #[test]
    fn a_grant_is_adopted_only_from_the_version_before_it() {
        let mut versions = Versions::new();
        versions.adopt(&grant(0, 1));
        assert_eq!((versions.known, versions.settled), (1, true));
        versions.adopt(&grant(2, 3));
        assert_eq!((versions.known, versions.settled), (1, false));
        versions.adopt(&grant(1, 2));
        assert!(!versions.settled, "only a read settles");
        versions.read(HoldSetVersion(3));
        assert_eq!((versions.known, versions.settled), (3, true));
    }

    #[test]
    fn a_version_that_was_known_is_known_and_any_other_is_not() {
        let mut versions = Versions::new();
        versions.adopt(&grant(0, 1));
        versions.adopt(&grant(1, 2));
        assert_eq!(versions.judge(HoldSetVersion(1)), Judgement::Known);
        assert_eq!(versions.judge(HoldSetVersion(3)), Judgement::Other);
        assert_eq!(versions.judge(HoldSetVersion(2)), Judgement::Other, "until it is settled");
    }

    #[test]
    fn a_grant_that_skips_versions_makes_the_earlier_ones_unknown() {
        let mut versions = Versions::new();
        versions.adopt(&grant(0, 1));
        versions.adopt(&grant(1, 3));
        assert_eq!(versions.judge(HoldSetVersion(3)), Judgement::Known);
        assert_eq!(versions.judge(HoldSetVersion(2)), Judgement::Other);
    }

    #[test]
    fn a_version_is_not_current_after_a_doubt() {
        let mut versions = Versions::new();
        versions.adopt(&grant(0, 1));
        assert!(versions.is_current());
        versions.unsettle();
        assert!(!versions.is_current());
    }

    #[test]
    fn a_read_older_than_what_was_seen_does_not_settle() {
        let mut versions = Versions::new();
        assert_eq!(versions.judge(HoldSetVersion(5)), Judgement::Other);
        versions.read(HoldSetVersion(4));
        assert!(!versions.settled);
        versions.read(HoldSetVersion(5));
        assert!(versions.settled);
        assert_eq!(versions.judge(HoldSetVersion(4)), Judgement::Other, "not reached by a grant");
    }
}
