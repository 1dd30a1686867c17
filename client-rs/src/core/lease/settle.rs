//! Reads what a lease holds, after its version has shown that something happened without this client's
//! knowledge (`versions`).

use std::collections::BTreeSet;

use leasehold_protocol::ids::{HoldSetVersion, Number, Token};
use leasehold_protocol::outcome::Grant;
use leasehold_protocol::reply::{HeldKey, HoldsReply};
use leasehold_protocol::request::{HoldsRequest, Request};

use super::state::Lease;
use super::versions::Adoption;
use crate::clock::BootTime;
use crate::core::context::Context;
use crate::core::ids::OpId;
use crate::core::op::{Op, Ops};
use crate::core::owner::{LeaseAddress, Owner};

/// The proof that a lease, with the holds of this version, is valid until this time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extension {
    pub(super) until: BootTime,
    pub(super) version: HoldSetVersion,
}

/// What must be done after a read of the holds.
#[derive(Debug)]
pub(crate) enum Settled {
    /// A later version was seen meanwhile, and another read is under way.
    NotYet,
    /// A renewal was acknowledged at this very version.
    Extend(Extension),
    Renew,
}

impl Lease {
    /// Takes the versions in a grant of `keys` keys. Returns whether the grant is certainly current.
    #[inline]
    pub(super) fn adopt(&mut self, cx: &mut Context, grant: &Grant, keys: usize) -> bool {
        let adoption = self.versions.take_grant(grant, keys);
        if adoption == Adoption::Unknown {
            self.read_holds(cx);
        }
        adoption == Adoption::Current && cx.now < self.cell.valid_until()
    }

    /// Marks its known holds as uncertain: nothing is extended before they are read.
    pub(crate) fn doubt(&mut self, cx: &mut Context) {
        self.versions.unsettle();
        self.read_holds(cx);
    }

    pub(super) fn read_holds(&mut self, cx: &mut Context) {
        if self.reading.is_none() {
            self.reading = Some(cx.submit(Owner::Holds(self.key), self.shard));
        }
    }

    pub(crate) fn holds_request(&self, timeout_ms: u32) -> Option<Request> {
        let LeaseAddress { shard, lease, secret } = self.address()?;
        Some(Request::Holds(HoldsRequest { shard, lease, secret, timeout_ms }))
    }

    /// After a refusal the versions stay unsettled: nothing is extended, and the next renewal asks again.
    pub(crate) const fn reading_ended(&mut self) {
        self.reading = None;
    }

    /// Begins to take a list that was asked for at `sent_at`. Returns the holds that have ended: they are missing
    /// although the list is newer than their grants.
    pub(crate) fn holds_read(
        &mut self,
        cx: &mut Context,
        ops: &Ops,
        list: &HoldsReply,
        sent_at: BootTime,
    ) -> Vec<OpId> {
        self.ask_for_outcomes(cx, ops, list, sent_at);
        self.versions.read(list.version);
        let tokens: BTreeSet<Token> = list.holds.iter().map(|held| held.token).collect();
        let ended = |(token, id): &(Token, OpId)| {
            let op = &ops[id];
            // Only an upgrade can be listed under another token.
            let is_listed = tokens.contains(token)
                || op.is_changing() && list.holds.iter().any(|held| op.is_listed_as(*token, held));
            (!is_listed && op.granted_at() <= list.version).then_some(*id)
        };
        self.holds.iter().filter_map(ended).collect()
    }

    /// Asks again for the outcomes of acquires that wait according to this client but are no longer
    /// in the queue. The node at which they wait has not reported how they ended, and may never do
    /// so. They are sent again under the same numbers.
    fn ask_for_outcomes(&self, cx: &mut Context, ops: &Ops, list: &HoldsReply, sent_at: BootTime) {
        let waits: BTreeSet<Number> = list.waits.iter().copied().collect();
        // Usually no wait is missing. `pending` also has the local queues, which may be far longer.
        if self.numbers.waits().all(|number| waits.contains(&number)) {
            return;
        }
        for op in self.pending.iter().filter_map(|op| ops.get(op)) {
            if let Some((number, exchange)) = op.number().zip(op.exchange())
                && !waits.contains(&number)
            {
                cx.transport.resend_queued(exchange, sent_at);
            }
        }
    }

    /// Returns the entries of a hold in the cluster's list.
    pub(crate) fn entries_of(&self, ops: &Ops, held: &HeldKey) -> Vec<OpId> {
        let entries = self.holds.iter().filter(|(token, op)| ops[op].is_listed_as(*token, held));
        entries.map(|(_, op)| *op).collect()
    }

    /// Limits a reported hold that an operator has forced to its present validity.
    pub(crate) fn cap(&mut self, cx: &mut Context, hold: &Op) {
        let until = self.cell.valid_until();
        if hold.cap(cx, until) {
            self.capped.insert((until, hold.id()));
        }
    }

    /// Takes a forced hold whose last possible validity is over.
    pub(crate) fn pop_capped(&mut self, now: BootTime) -> Option<OpId> {
        let &(_, op) = self.capped.first().filter(|(until, _)| *until <= now)?;
        self.capped.pop_first();
        Some(op)
    }

    /// Ends what `holds_read` has begun, when the ended and the forced holds are dealt with.
    pub(crate) fn settle(&mut self, cx: &mut Context, list: HoldsReply) -> Settled {
        let HoldsReply { holds: mut unclaimed, version, .. } = list;
        unclaimed.retain(|held| !self.has_token(held.token) && !held.forced);
        self.versions.unclaimed = unclaimed;
        let parked = self.versions.parked.take();
        if !self.versions.settled {
            self.read_holds(cx);
            return Settled::NotYet;
        }
        match parked {
            Some((renewed, sent_at)) if renewed == version => {
                Settled::Extend(Extension { until: Self::validity(self.ttl, sent_at), version })
            }
            _ => Settled::Renew,
        }
    }

    fn has_token(&self, token: Token) -> bool {
        self.holds.first_from(&(token, OpId(0))).is_some_and(|(first, _)| *first == token)
    }
}
