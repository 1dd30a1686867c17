//! Examples of the messages about the access policy.

use leasehold_protocol::access::{
    AccessAction, AccessReply, AccessRequest, Applied, Apply, Author, CredentialUse,
    CredentialsInUse, EndSessions, EndedSessions, InternalAction, NodeAccess, PolicyCommand,
    PolicyStatus,
};
use leasehold_protocol::command::Command;
use leasehold_protocol::ids::{ClusterId, LeaseId, NodeId, Number, ShardId};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;

use super::command;

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let (shard, upload, draft, edition) = (ShardId(3), 77, 77, 5);
    let author = Author {
        name: "ops".to_owned(),
        token_sha256: Some([6; 32]),
        chain: vec![b"der".to_vec()],
        is_rescuer: false,
    };
    let apply = Apply { upload, len: 9, replaces: Some(4), author, ..Apply::default() };
    let (identity, who, why) = ("ci".to_owned(), b"ops".to_vec(), b"leaked".to_vec());
    let end = EndSessions { shard, after: LeaseId(7), identity, who, why, now: true };
    let fence = InternalAction::Propose { shard, command: PolicyCommand::Fence { edition } };
    let drop = InternalAction::DropWaits { shard, waits: vec![(LeaseId(7), Number(40))] };
    let actions = [
        ("access-show", AccessAction::Show { with_permissions: true }),
        ("access-upload", AccessAction::Upload { upload, offset: 5, bytes: b"part".to_vec() }),
        ("access-apply", AccessAction::Apply(apply)),
        ("access-credentials", AccessAction::Credentials),
        ("access-end-sessions", AccessAction::EndSessions(end)),
        (
            "access-describe",
            AccessAction::Internal(InternalAction::Describe { with_credentials: true }),
        ),
        ("access-propose", AccessAction::Internal(fence)),
        ("access-drop-waits", AccessAction::Internal(drop)),
        ("access-ancestors", AccessAction::Ancestors),
    ];
    let commands = [
        ("policy-part", PolicyCommand::Part { draft, edition, offset: 5, bytes: b"part".to_vec() }),
        ("policy-commit", PolicyCommand::Commit { draft, len: 9, replaces: 4, edition }),
    ];
    let request = |action| Request::Access(AccessRequest { timeout_ms: 5_000, action });
    let actions = actions.into_iter().map(|(name, action)| (name, request(action)));
    actions.chain(commands.map(|(name, it)| (name, command(Command::Policy(it))))).collect()
}

pub(super) fn replies() -> Vec<(&'static str, Reply)> {
    let policy = PolicyStatus {
        edition: 5,
        author: "ops".to_owned(),
        applied_ms: 1_700_000_000_000,
        permissions: "[ops]".to_owned(),
        revoked_certificates: 2,
        is_in_force: true,
        nodes: vec![(NodeId(1), Some(5)), (NodeId(2), None)],
    };
    let (identity, name) = ("ci".to_owned(), "0abc".to_owned());
    let used = CredentialUse { identity, name, expires_s: Some(9), connections: 2, idle_s: 0 };
    let credentials =
        CredentialsInUse { credentials: vec![used], more: false, unanswered: vec![NodeId(2)] };
    let applied = Applied { replaced: 4, edition: 5, changes: vec!["+ ci: lock *".to_owned()] };
    let ended = EndedSessions { leases: 1, holds: 2, waits: 3, longest_ms: 15_000 };
    let chain = vec![b"der".to_vec()];
    let node = NodeAccess { edition: 5, is_restricted: true, chain, ..NodeAccess::default() };
    let all = [
        ("access-done", AccessReply::Done),
        ("access-policy", AccessReply::Policy(policy)),
        ("access-applied", AccessReply::Applied(applied)),
        ("access-upload-missing", AccessReply::UploadMissing),
        ("access-credentials-reply", AccessReply::Credentials(credentials)),
        ("access-ended", AccessReply::Ended { ended, last: Some(LeaseId(7)) }),
        ("access-node", AccessReply::Node(node)),
        ("access-ancestors-reply", AccessReply::Ancestors(vec![(ClusterId([7; 16]), 4)])),
    ];
    all.into_iter().map(|(name, reply)| (name, Reply::Access(reply))).collect()
}
