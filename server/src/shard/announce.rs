//! Tells every node why leases are about to end, for the history. The notices travel outside the log
//! and may be lost. Plain expiries are announced too, so a node can tell that it has missed a notice.

use std::rc::Rc;

use leasehold_protocol::codec;
use leasehold_protocol::ids::LeaseId;
use leasehold_protocol::peer;
use openraft::AsyncRuntime;

use super::{Shard, TIMEOUT_MS_DEFAULT, UNDER_WAY_MAX};
use crate::admin::{ByTenant, Counter};
use crate::env::Env;
use crate::raft::{Class, Notice};
use crate::watch::Ending;

impl<E: Env> Shard<E> {
    pub(super) fn announce(&self, endings: Vec<(LeaseId, Ending)>) {
        if endings.is_empty() {
            return;
        }
        let notice = Notice { shard: self.id, body: codec::encode(&endings) };
        let body: Rc<[u8]> = codec::encode(&notice).into();
        self.note_endings(endings);
        for node in self.group.members().into_keys().filter(|node| *node != self.peers.node()) {
            // Notices to a silent node must leave room for requests.
            let Some(room) = self.room_among(UNDER_WAY_MAX / 8) else { return };
            let (peers, body) = (Rc::clone(&self.peers), Rc::clone(&body));
            let timeout = Self::timeout(TIMEOUT_MS_DEFAULT);
            let _detached = E::Rt::spawn(async move {
                let _ = peers.call(node, Class::Forward, peer::NOTICE, &body, timeout).await;
                drop(room);
            });
        }
    }

    /// Returns why a lease has run out of time, if this leader can know that.
    pub(super) fn ending_of(&self, lease: LeaseId) -> Option<Ending> {
        // The release of a minimum hold under an earlier leader leaves only this trace in the state.
        let may_be_released =
            self.term.has_inherited_record(lease) && self.state.borrow().lease(lease)?.own_lease();
        let announced = self.past.borrow().announced(lease).cloned();
        announced.or((!may_be_released).then_some(Ending::Silence))
    }

    pub(super) fn listen_for_endings(self: &Rc<Self>) {
        let shard = Rc::downgrade(self);
        self.group.on_notice(Box::new(move |body| {
            if let (Some(shard), Ok(endings)) = (shard.upgrade(), codec::decode(body)) {
                shard.note_endings(endings);
            }
        }));
    }

    fn note_endings(&self, endings: Vec<(LeaseId, Ending)>) {
        for (lease, ending) in &endings {
            if let Ending::Abandoned(cause) = ending {
                self.causes.borrow_mut().add(*lease, cause.clone());
            }
        }
        let state = self.state.borrow();
        let is_live = |lease| state.lease(lease).is_some();
        self.past.borrow_mut().announce(endings, is_live, |label| self.count_expired(label));
    }

    /// Counts a hold of this label whose holder fell silent or crashed.
    pub(super) fn count_expired(&self, label: &[u8]) {
        self.metrics.count(Counter::ExpiredHolds);
        self.usage.count(label, ByTenant::Expired);
    }
}
