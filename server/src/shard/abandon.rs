//! Ends leases whose processes are known to have ended (G3, docs/contributing/PROOFS.md#a-guard-ends-a-lease-early).
//!
//! The log gets an ordinary `Expire`, which every release applies. The cause is only for people, and
//! stays in the memory of the nodes (`announce`).

use std::collections::VecDeque;
use std::rc::Rc;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, NodeId, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{CauseReply, Reply};
use leasehold_protocol::request::{AbandonRequest, CAUSE_RAN_OUT, CauseRequest, Request};
use leasehold_protocol::shard::check_reason;
use openraft::AsyncRuntime;

use super::slot::{Recipient, Slot};
use super::{Origin, Shard};
use crate::env::Env;
use crate::raft::Leadership;
use crate::reply::ReplyTo;
use crate::watch::Ending;

/// Number of causes that a shard remembers.
const CAUSES_MAX: usize = 4096;

/// Why the latest abandoned leases ended, the oldest first.
#[derive(Default)]
pub(super) struct Causes(VecDeque<(LeaseId, String)>);

impl Causes {
    pub(super) fn add(&mut self, lease: LeaseId, cause: String) {
        if self.0.len() == CAUSES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((lease, cause));
    }

    pub(super) fn get(&self, lease: LeaseId) -> Option<String> {
        self.0.iter().rev().find(|(of, _)| *of == lease).map(|(_, cause)| cause.clone())
    }
}

impl<E: Env> Shard<E> {
    pub(super) fn abandon(self: &Rc<Self>, request: AbandonRequest, to: ReplyTo, origin: Origin) {
        if let Err(code) = check_reason(&request.cause) {
            return to.error(code, NodeId(0));
        }
        let Some(leadership) = self.leads() else {
            if let Some(leader) = self.elsewhere(origin) {
                let timeout_ms = request.timeout_ms;
                return self.forward(leader, Request::Abandon(request), timeout_ms, to);
            }
            return to.error(ErrorCode::NOT_LEADER, self.leader());
        };
        if self.is_authorised(&request) {
            return self.propose_abandon(leadership, &request, to);
        }
        // A leader that was replaced may not know the lease, so a refusal needs a read-index round.
        let Some(room) = self.room_to_renew() else { return self.busy(&to) };
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            match shard.barrier(leadership, request.timeout_ms).await {
                Ok(()) if shard.is_authorised(&request) => {
                    shard.propose_abandon(leadership, &request, to);
                }
                Ok(()) => {
                    let (code, revision) = (ErrorCode::LEASE_DEAD, shard.state.borrow().revision());
                    to.outcome(Outcome::Refused { code, token: Token(0), revision }, NodeId(0));
                }
                Err(code) => shard.fail(&to, code),
            }
            drop(room);
        });
    }

    /// Ids of leases are never used twice, so the answer still holds when the command is applied.
    fn is_authorised(&self, request: &AbandonRequest) -> bool {
        self.state.borrow().lease_of(request.lease, &request.secret).is_some()
    }

    fn propose_abandon(
        self: &Rc<Self>,
        leadership: Leadership,
        request: &AbandonRequest,
        to: ReplyTo,
    ) {
        let lease = request.lease;
        let cause = String::from_utf8_lossy(&request.cause).into_owned();
        let ending =
            if cause == CAUSE_RAN_OUT { Ending::Silence } else { Ending::Abandoned(cause) };
        self.announce(vec![(lease, ending)]);
        // In its client's own line, so that it does not overtake the releases that were sent before it.
        let command = Command::Expire { lease };
        let slot = Slot {
            sender: Some(self.sender_of(&command, &to)),
            recipient: Some(Recipient::Request { to, wait: None }),
            under: Some(leadership),
            deadline: self.deadline(request.timeout_ms),
            seat: None,
        };
        self.push(command, slot);
    }

    /// Answers without a read-index round, because the answer is about the past.
    pub(super) fn cause(self: &Rc<Self>, request: CauseRequest, to: ReplyTo, origin: Origin) {
        if let Some(leader) = self.elsewhere(origin) {
            let timeout_ms = request.timeout_ms;
            return self.forward(leader, Request::Cause(request), timeout_ms, to);
        }
        if request.token == CauseRequest::OF_CAPACITY {
            return to
                .send(&Reply::Cause(CauseReply { cause: self.describe_resizing(&request.key) }));
        }
        let end = self.state.borrow().last_end(&request.key);
        let end = end.filter(|end| end.token == request.token);
        let cause = end.and_then(|end| self.causes.borrow().get(end.lease));
        to.send(&Reply::Cause(CauseReply { cause }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_cause_is_forgotten_first() {
        let mut causes = Causes::default();
        (0..=CAUSES_MAX as u64).for_each(|lease| causes.add(LeaseId(lease), lease.to_string()));
        assert_eq!([0, 1].map(|lease| causes.get(LeaseId(lease))), [None, Some("1".to_owned())]);
    }
}
