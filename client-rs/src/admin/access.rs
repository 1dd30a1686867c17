//! Changing who may use the cluster: its access policy, the credentials in use, and the end of an
//! identity's sessions.

use std::collections::VecDeque;
use std::future::IntoFuture;

use futures_core::future::BoxFuture;
use leasehold_protocol::access::{
    self, AccessAction, AccessReply, AccessRequest, Applied, Apply, CredentialsInUse,
    EndedSessions, PolicyStatus, Proposal,
};
use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, ShardId};
use leasehold_protocol::limits::{POLICY_LEN_MAX, POLICY_PART_LEN_MAX};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use leasehold_protocol::shard::check_reason;

use super::Admin;
use crate::client::random;
use crate::error::{Error, unexpected_reply};

/// How often a policy is uploaded if leaders keep losing it.
const UPLOADS_MAX: usize = 10;

impl Admin {
    /// The edition of the cluster's access policy, and the nodes that enforce it. With
    /// `with_permissions`, also the text of its permissions.
    pub async fn policy(&self, with_permissions: bool) -> Result<PolicyStatus, Error> {
        match self.access(ShardId(0), AccessAction::Show { with_permissions }).await? {
            AccessReply::Policy(policy) => Ok(policy),
            _ => Err(unexpected_reply().into()),
        }
    }

    /// Makes the text of a permissions file the policy of all nodes. Await the request.
    ///
    /// It returns once the policy is in the log. About two seconds later, `policy` reports that it is
    /// in force. An invalid, outdated or unsafe policy fails with `policy_refused`.
    pub fn apply_policy(&self, permissions: impl Into<String>) -> ApplyPolicy {
        let proposal = Proposal { permissions: permissions.into(), revocation_lists: Vec::new() };
        ApplyPolicy { admin: self.clone(), proposal, apply: Apply::default() }
    }

    /// The certificates and access tokens that clients use now, or have used in the last day.
    pub async fn credentials(&self) -> Result<CredentialsInUse, Error> {
        match self.access(ShardId(0), AccessAction::Credentials).await? {
            AccessReply::Credentials(credentials) => Ok(credentials),
            _ => Err(unexpected_reply().into()),
        }
    }

    /// Returns the lost clusters from which the policy descends, each with the last of its editions that
    /// was inherited.
    pub async fn policy_ancestors(
        &self,
    ) -> Result<Vec<(leasehold_protocol::ids::ClusterId, u64)>, Error> {
        match self.access(ShardId(0), AccessAction::Ancestors).await? {
            AccessReply::Ancestors(ancestors) => Ok(ancestors),
            _ => Err(unexpected_reply().into()),
        }
    }

    /// Ends all sessions of an identity. Its waits are cancelled, and its holds end as with
    /// `force_release`. Await the request. Unless its credentials are revoked, the identity can open
    /// new sessions.
    pub fn end_sessions(
        &self,
        identity: impl Into<String>,
        reason: impl Into<Vec<u8>>,
    ) -> EndSessions {
        let request = access::EndSessions {
            shard: ShardId(0),
            after: LeaseId(0),
            identity: identity.into(),
            who: self.client.label(),
            why: reason.into(),
            now: false,
        };
        EndSessions { admin: self.clone(), request }
    }

    async fn access(&self, shard: ShardId, action: AccessAction) -> Result<AccessReply, Error> {
        let request = Request::Access(AccessRequest { timeout_ms: 0, action });
        match self.client.inner.call(Some(shard), request).await? {
            Reply::Access(reply) => Ok(reply),
            _ => Err(unexpected_reply().into()),
        }
    }
}

/// A request to change the access policy.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct ApplyPolicy {
    admin: Admin,
    proposal: Proposal,
    apply: Apply,
}

impl ApplyPolicy {
    /// Also revokes the certificates in a revocation list, which is given in DER.
    pub fn revoking(mut self, list: impl Into<Vec<u8>>) -> Self {
        self.proposal.revocation_lists.push(list.into());
        self
    }

    /// Changes nothing unless the cluster has this edition; 0 stands for none.
    pub const fn replacing(mut self, edition: u64) -> Self {
        self.apply.replaces = Some(edition);
        self
    }

    /// Only checks the policy, and reports the difference.
    pub const fn dry_run(mut self, is_dry_run: bool) -> Self {
        self.apply.is_dry_run = is_dry_run;
        self
    }

    /// Allows revoked credentials to work again. Then the given lists replace all earlier ones.
    pub const fn allow_revival(mut self, allows: bool) -> Self {
        self.apply.allows_revival = allows;
        self
    }

    async fn run(mut self) -> Result<Applied, Error> {
        let bytes = codec::encode(&self.proposal);
        if bytes.len() > POLICY_LEN_MAX {
            let text =
                format!("the policy is larger than the limit of {} MiB", POLICY_LEN_MAX >> 20);
            return Err(Error::new(ErrorCode::POLICY_REFUSED, text));
        }
        (self.apply.upload, self.apply.len) = (u64::from_le_bytes(random()?), bytes.len() as u32);
        for _ in 0..UPLOADS_MAX {
            self.upload(&bytes).await?;
            match self.admin.access(ShardId(0), AccessAction::Apply(self.apply.clone())).await? {
                AccessReply::Applied(applied) => return Ok(applied),
                AccessReply::UploadMissing => {}
                _ => return Err(unexpected_reply().into()),
            }
        }
        Err(Error::new(ErrorCode::OUTCOME_UNKNOWN, "the leader changed again and again"))
    }

    async fn upload(&self, bytes: &[u8]) -> Result<(), Error> {
        let offsets = (0..).step_by(POLICY_PART_LEN_MAX);
        for (part, offset) in bytes.chunks(POLICY_PART_LEN_MAX).zip(offsets) {
            let (upload, bytes) = (self.apply.upload, part.to_vec());
            let part = AccessAction::Upload { upload, offset, bytes };
            if self.admin.access(ShardId(0), part).await? == AccessReply::UploadMissing {
                break;
            }
        }
        Ok(())
    }
}

impl IntoFuture for ApplyPolicy {
    type Output = Result<Applied, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

/// A request to end the sessions of an identity.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct EndSessions {
    admin: Admin,
    request: access::EndSessions,
}

impl EndSessions {
    /// Passes the keys on at once, although their holders may still believe that they hold them. Only
    /// resources that check tokens are safe then.
    pub const fn immediately(mut self) -> Self {
        self.request.now = true;
        self
    }

    async fn run(self) -> Result<EndedSessions, Error> {
        check_reason(&self.request.why)?;
        let mut all = EndedSessions::default();
        // The shards take turns, because the first page of each frees the locks that others wait for.
        let first_page = |shard| (ShardId(shard), LeaseId(0));
        let mut pages: VecDeque<_> = (0..self.admin.client.shards()).map(first_page).collect();
        while let Some((shard, after)) = pages.pop_front() {
            let step = access::EndSessions { shard, after, ..self.request.clone() };
            let reply = self.admin.access(shard, AccessAction::EndSessions(step)).await?;
            let AccessReply::Ended { ended, last } = reply else {
                return Err(unexpected_reply().into());
            };
            all.leases += ended.leases;
            all.holds += ended.holds;
            all.waits += ended.waits;
            all.longest_ms = all.longest_ms.max(ended.longest_ms);
            pages.extend(last.map(|last| (shard, last)));
        }
        Ok(all)
    }
}

impl IntoFuture for EndSessions {
    type Output = Result<EndedSessions, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
