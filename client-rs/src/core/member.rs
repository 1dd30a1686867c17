//! Resolves the outcome of a membership change whose reply was lost.
//!
//! A change has no number by which the cluster could recognise a retry. If its reply is lost and
//! the change completes before it is retried, the retry is refused because of the change's own
//! effect: the node is no longer a member, or the id is already used. Such a refusal is therefore
//! not passed on after an attempt with unknown outcome; the member table is read and decides the
//! answer. Invariant: a change that was applied is never answered with an error of class *not
//! applied*.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_protocol::member::{
    MemberChange, MemberChangeReply, MemberChangeRequest, MemberOperation, MemberPhase,
    MembersReply, MembersRequest, NewMember, Standing, seat_of,
};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;

use crate::error::Failure;

/// Shard 0 keeps the member table.
pub(super) const TABLE: Option<ShardId> = Some(ShardId(0));

/// A change that may have been applied, and the refusal of its retry.
#[derive(Debug)]
pub(crate) struct UnclearChange {
    change: MemberChange,
    refusal: Failure,
}

impl UnclearChange {
    /// Returns the change if `result`, received after an attempt with unknown outcome, does not
    /// show whether it was applied.
    pub(super) fn of(request: &Request, result: &Result<Reply, Failure>) -> Option<Self> {
        let Request::MemberChange(MemberChangeRequest { change, .. }) = request else {
            return None;
        };
        let refusal = result.as_ref().err().filter(|failure| is_own_trace(failure.code))?;
        Some(Self { change: change.clone(), refusal: refusal.clone() })
    }

    /// Returns the request that shows what has become of the change.
    pub(super) fn request(timeout_ms: u32) -> Request {
        Request::Members(MembersRequest { timeout_ms })
    }

    /// Derives the result of the change from the member table.
    pub(super) fn verdict(self, table: &Result<Reply, Failure>) -> Result<Reply, Failure> {
        let Ok(Reply::Members(table)) = table else { return Err(self.unknown()) };
        match trace(&self.change, table) {
            Trace::Applied(operation) => Ok(Reply::MemberChanged(MemberChangeReply { operation })),
            Trace::None => Err(self.refusal),
            Trace::Unclear => Err(self.unknown()),
        }
    }

    fn unknown(self) -> Failure {
        let text = format!(
            "the reply to the change was lost, and the repeated one was refused: {}; look at the \
             member table",
            self.refusal
        );
        Failure::new(ErrorCode::OUTCOME_UNKNOWN, text)
    }
}

/// Returns whether a change can cause this refusal of its own retry, because it is over or because
/// another change has begun since.
const fn is_own_trace(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NODE_ID_USED
            | ErrorCode::NOT_A_MEMBER
            | ErrorCode::MEMBER_CHANGE_UNDER_WAY
            | ErrorCode::MEMBER_CHANGE_OVER
            | ErrorCode::NO_MAJORITY_LEFT
    )
}

/// What the member table shows of a change.
enum Trace {
    /// The change has taken effect, through this operation; 0 if the operation is over.
    Applied(u64),
    None,
    Unclear,
}

fn trace(change: &MemberChange, table: &MembersReply) -> Trace {
    let present = table.operation;
    let number = |is: &dyn Fn(&MemberOperation) -> bool| {
        present.filter(|operation| is(operation)).map_or(0, |operation| operation.operation)
    };
    match change {
        MemberChange::Add(new) => match came(new, table) {
            Trace::Applied(_) => Trace::Applied(number(&|it| it.add == new.node)),
            other => other,
        },
        MemberChange::Remove { node } => {
            // After a rejoin, the id may stand for a later node in the same seat.
            let is_meant = |other: NodeId| other == *node || seat_of(other) == *node;
            let goes = number(&|it| is_meant(it.remove) && it.add == NodeId(0));
            let mut meant = table.members.iter().filter(|it| is_meant(it.entry.node)).peekable();
            let gone = meant.peek().is_some() && meant.all(|it| it.standing == Standing::Removed);
            if gone || goes != 0 { Trace::Applied(goes) } else { Trace::None }
        }
        MemberChange::Replace { old, new } => match came(new, table) {
            Trace::Applied(_) => {
                let comes = number(&|it| it.add == new.node && it.remove == *old);
                let gone = standing(*old, table) == Some(Standing::Removed);
                if gone || comes != 0 { Trace::Applied(comes) } else { Trace::None }
            }
            other => other,
        },
        MemberChange::Abort { operation } => match present {
            Some(present) if present.operation == *operation => match present.phase {
                MemberPhase::Undo => Trace::Applied(*operation),
                MemberPhase::Learn | MemberPhase::Vote => Trace::None,
            },
            // Aborted or completed: the table does not record operations that are over.
            _ => Trace::Unclear,
        },
    }
}

/// Returns whether a node was added as requested. An id is used only once, so a node with this id
/// but another address was added by another change. The address of a removed node is not kept.
fn came(new: &NewMember, table: &MembersReply) -> Trace {
    let Some(info) = table.members.iter().find(|info| info.entry.node == new.node) else {
        return Trace::None;
    };
    match info.standing {
        Standing::Removed => Trace::Unclear,
        _ if info.entry.peer_addr == new.peer_addr => Trace::Applied(0),
        _ => Trace::None,
    }
}

fn standing(node: NodeId, table: &MembersReply) -> Option<Standing> {
    table.members.iter().find(|info| info.entry.node == node).map(|info| info.standing)
}
