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

use std::collections::BTreeSet;
use std::sync::Arc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{HoldSetVersion, Number, Token};
use leasehold_protocol::outcome::Grant;
use leasehold_protocol::reply::{HeldKey, HoldsReply, Reply};
use leasehold_protocol::request::{HoldsRequest, Request};

use super::cell::LossCause;
use super::exchange::Owner;
use super::lease::{Lease, refusal_of};
use super::{Core, Event, HoldChange, LeaseKey, OpId};
use crate::clock::BootTime;
use crate::error::Failure;

/// The version of a hold's own lease after the grant that made it.
pub(super) const OWN_GRANT: HoldSetVersion = HoldSetVersion(1);

/// How the version in a renewal's reply compares with the known one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Judgement {
    /// It is or was known (see the module): the holds of that version are extended.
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
    settled: bool,
    /// Holds from the last read whose grants were not reported yet.
    unclaimed: Vec<HeldKey>,
    /// A renewal that was acknowledged at an unknown version.
    parked: Option<(HoldSetVersion, BootTime)>,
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
    fn read(&mut self, version: HoldSetVersion) {
        self.from = version.0;
        self.known = version.0;
        self.settled = version.0 >= self.seen;
    }
}

/// What a grant's reply shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Adoption {
    /// The version is known: the hold is valid for as long as its lease.
    Current,
    /// The hold must first be confirmed to be current.
    Doubtful,
}

impl Core {
    /// Handles the versions of a grant of `keys` keys.
    pub(super) fn adopt(&mut self, key: LeaseKey, grant: &Grant, keys: usize) -> Adoption {
        let lease = self.leases.get_mut(&key).expect("a granted op's lease is known");
        let versions = &mut lease.versions;
        let entered_again = grant.version_before == grant.version_after;
        if versions.settled && !entered_again && grant.version_after.0 <= versions.from {
            let tokens = grant.token.0..grant.token.0 + keys as u64;
            let before = versions.unclaimed.len();
            versions.unclaimed.retain(|held| !tokens.contains(&held.token.0));
            // The holds were read after this grant, and it was not among them, or another entry of
            // the hold had been named already.
            if versions.unclaimed.len() + keys != before {
                self.doubt(key);
            }
            return Adoption::Doubtful;
        }
        versions.adopt(grant);
        if versions.settled {
            return Adoption::Current;
        }
        self.read_holds(key);
        Adoption::Doubtful
    }

    /// Reads what the lease holds, unless such a read is already in flight.
    pub(super) fn read_holds(&mut self, key: LeaseKey) {
        let Some(lease) = self.leases.get(&key) else { return };
        if lease.reading.is_some() {
            return;
        }
        let reading = self.submit(Owner::Holds(key), lease.shard, BootTime::NEVER);
        if let Some(lease) = self.leases.get_mut(&key) {
            lease.reading = Some(reading);
        }
    }

    pub(super) fn build_holds(&self, key: LeaseKey, ms: u32) -> Option<Request> {
        let lease = self.leases.get(&key)?;
        let request = HoldsRequest {
            shard: lease.shard,
            lease: lease.id?,
            secret: lease.secret,
            timeout_ms: ms,
        };
        Some(Request::Holds(request))
    }

    /// Stores a renewal that was acknowledged at an unknown version. It counts once the holds have
    /// been read.
    pub(super) fn park_renewal(
        &mut self,
        key: LeaseKey,
        version: HoldSetVersion,
        sent_at: BootTime,
    ) {
        if let Some(lease) = self.leases.get_mut(&key) {
            lease.versions.parked = Some((version, sent_at));
        }
        self.read_holds(key);
    }

    pub(super) fn holds_answered(
        &mut self,
        key: LeaseKey,
        result: Result<Reply, Failure>,
        sent_at: BootTime,
    ) {
        let Some(lease) = self.leases.get_mut(&key) else { return };
        lease.reading = None;
        let failure = match result {
            Ok(Reply::Holds(reply)) => {
                self.ask_for_outcomes(key, &reply, sent_at);
                return self.holds_read(key, reply);
            }
            Ok(reply) => refusal_of(&reply),
            Err(failure) => failure,
        };
        if failure.code == ErrorCode::LEASE_DEAD {
            self.end_lease(key, LossCause::LeaseDead);
        }
        // Any other refusal leaves the versions unsettled: nothing is extended, and the next
        // renewal asks again.
    }

    /// Asks again for the outcomes of acquires that wait according to this client but are no longer
    /// in the queue. The node at which they wait has not reported how they ended, and may never do
    /// so. They are sent again under the same numbers.
    fn ask_for_outcomes(&mut self, key: LeaseKey, reply: &HoldsReply, sent_at: BootTime) {
        let Some(lease) = self.leases.get(&key) else { return };
        let waits: BTreeSet<Number> = reply.waits.iter().copied().collect();
        // Usually no wait is missing. `pending` also has the session's lines, which may be far longer.
        if lease.numbers.waits().all(|number| waits.contains(&number)) {
            return;
        }
        let ended = lease.pending.iter().filter_map(|op| {
            let op = self.ops.get(op)?;
            op.exchange.filter(|_| op.number.is_some_and(|number| !waits.contains(&number)))
        });
        for id in ended.collect::<Vec<_>>() {
            self.transport.resend_queued(id, sent_at);
        }
    }

    fn holds_read(&mut self, key: LeaseKey, reply: HoldsReply) {
        let lease = self.leases.get_mut(&key).expect("the caller looked it up");
        lease.versions.read(reply.version);
        let parked = lease.versions.parked.take();
        self.drop_unlisted(key, &reply);
        for held in reply.holds.iter().filter(|held| held.forced) {
            self.cap_hold(key, held);
        }
        let Some(lease) = self.leases.get_mut(&key) else { return };
        let mut unclaimed = reply.holds;
        unclaimed.retain(|held| !lease.has_token(held.token) && !held.forced);
        lease.versions.unclaimed = unclaimed;
        if !lease.versions.settled {
            return self.read_holds(key);
        }
        match parked {
            Some((version, sent_at)) if version == reply.version => {
                let ttl = lease.ttl;
                self.extend(key, Lease::validity(ttl, sent_at), version);
            }
            _ => self.renew_soon(key),
        }
        self.arm(key);
    }

    /// Ends the holds that are missing in the cluster's list although the list is newer than their
    /// grants.
    fn drop_unlisted(&mut self, key: LeaseKey, reply: &HoldsReply) {
        let lease = &self.leases[&key];
        let tokens: BTreeSet<Token> = reply.holds.iter().map(|held| held.token).collect();
        let ended = |(token, id): &(Token, OpId)| {
            let op = &self.ops[id];
            // Only an upgrade can be listed under another token.
            let listed = tokens.contains(token)
                || op.is_changing() && reply.holds.iter().any(|held| op.is_listed_as(*token, held));
            (!listed && op.granted_at() <= reply.version).then_some(*id)
        };
        for op in lease.holds.iter().filter_map(ended).collect::<Vec<_>>() {
            self.lose_hold(op, LossCause::Forced);
        }
    }

    /// Limits a hold that an operator has forced to its present validity.
    fn cap_hold(&mut self, key: LeaseKey, held: &HeldKey) {
        let Some(lease) = self.leases.get(&key) else { return };
        let until = lease.cell.valid_until();
        let meant =
            |(token, op): &(Token, OpId)| self.ops[op].is_listed_as(*token, held).then_some(*op);
        let entries: Vec<OpId> = lease.holds.iter().filter_map(meant).collect();
        for op in entries {
            let Some(lease) = self.leases.get_mut(&key) else { return };
            if lease.verifying.contains(&op) {
                self.lose_hold(op, LossCause::Forced);
            } else if let Some(cell) = self.ops[&op].cap(until) {
                let (key, cell) = (self.ops[&op].key.clone(), Arc::clone(cell));
                lease.capped.insert((until, op));
                self.events.push_back(Event::Hold { op, key, cell, change: HoldChange::AtRisk });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::ids::{LeaseId, Revision};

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
