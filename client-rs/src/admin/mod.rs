//! What operators do: look at the cluster, change it, and end holds of others.
//!
//! Where nodes have a permissions file, it says who may do what. Elsewhere everything here but
//! `status`, `health`, `load`, `sessions` and `members` needs the cluster secret, see `Config::secret_file`.
//! What changes a hold is recorded with the client's label.

mod access;
mod backup;
mod members;

use std::future::IntoFuture;
use std::time::Duration;

use futures_core::future::BoxFuture;
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, LeaseId, NodeId, ShardId, Token};
use leasehold_protocol::limits::PAGE_LEN_MAX;
use leasehold_protocol::load::LoadRequest;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{Reply, SessionsReply};
use leasehold_protocol::request::{
    CommandRequest, Request, SessionsRequest, StatusRequest, TransferRequest,
};
use leasehold_protocol::shard::check_reason;

pub use leasehold_protocol::access::{
    Applied as PolicyApplied, CredentialUse, CredentialsInUse, EndedSessions, PolicyStatus,
};
pub use leasehold_protocol::health::{
    HealthReply as ClusterHealth, LinkHealth, Measurement, NodeHealth, Problem,
};
pub use leasehold_protocol::load::{ClientLoad, LoadReply as ClusterLoad, Requests};
pub use leasehold_protocol::member::{
    MemberChange, MemberInfo, MemberOperation, MemberPhase, MembersReply as Members, NewMember,
    ShardProgress, Standing,
};
pub use leasehold_protocol::peer::MemberEntry;
pub use leasehold_protocol::quarantine::{Closure, Quarantine};
pub use leasehold_protocol::reply::{
    BackupReply as BackupPart, BackupShard, IdentityReply as Identity, NodeStatus, Role,
    SessionInfo, ShardStatus, StatusReply as ClusterStatus,
};

pub use self::access::{ApplyPolicy, EndSessions};
pub use self::members::LeadersMoved;
use crate::client::Client;
use crate::core::check_limit;
use crate::error::{Error, unexpected_reply};

/// Sessions in a listing unless another limit is set.
const LIMIT: usize = 1000;

/// The requests of operators, see `Client::admin`.
#[derive(Clone, Debug)]
pub struct Admin {
    client: Client,
}

impl Client {
    /// The requests of operators.
    pub fn admin(&self) -> Admin {
        Admin { client: self.clone() }
    }
}

impl Admin {
    /// The cluster as one node sees it: its nodes, their shards, roles and digests.
    pub async fn status(&self) -> Result<ClusterStatus, Error> {
        let request = Request::Status(StatusRequest { timeout_ms: 0 });
        match self.client.inner.call(None, request).await? {
            Reply::Status(reply) => Ok(reply),
            _ => Err(unexpected_reply().into()),
        }
    }

    /// The sick nodes and links that one node knows of, and how many more nodes may fail.
    pub async fn health(&self) -> Result<ClusterHealth, Error> {
        match self.client.inner.call(None, Request::Health).await? {
            Reply::Health(reply) => Ok(reply),
            _ => Err(unexpected_reply().into()),
        }
    }

    /// The clients that have sent the most requests in the last seconds. With permissions, only an
    /// administrator sees those of other identities.
    pub async fn load(&self) -> Result<ClusterLoad, Error> {
        match self.client.inner.call(None, Request::Load(LoadRequest::default())).await? {
            Reply::Load(reply) => Ok(reply),
            _ => Err(unexpected_reply().into()),
        }
    }

    /// Lists live sessions, shard by shard, in the order of their leases. Await the result.
    pub fn sessions(&self) -> ListSessions {
        let (client, after) = (self.client.clone(), (ShardId(0), LeaseId(0)));
        ListSessions { client, after, limit: LIMIT }
    }

    /// Ends another client's hold. `token` must be its present token, so that a repeated request
    /// cannot end the next hold. Await the request.
    ///
    /// The key is passed on when the holder releases it, or when its last possible validity is
    /// over. If an attempt's reply was lost and the next attempt finds the token not held any more,
    /// that counts as done.
    pub fn force_release(
        &self,
        key: impl Into<Vec<u8>>,
        token: Token,
        reason: impl Into<Vec<u8>>,
    ) -> ForceRelease {
        let (client, key, why) = (self.client.clone(), key.into(), reason.into());
        ForceRelease { client, key, token, why, now: false }
    }

    /// Changes how many permits a semaphore has, 1 to 1024. Present holds keep theirs; requests that
    /// wait for more than there are now are refused. Fails with `not_in_use` if nobody holds the key
    /// or waits for it: then the next acquire sets the limit.
    pub async fn set_limit(&self, key: impl Into<Vec<u8>>, limit: u32) -> Result<(), Error> {
        check_limit(limit)?;
        let (key, who) = (key.into(), self.client.label());
        self.client.command(key.clone(), Command::SetLimit { key, limit, who }).await?;
        Ok(())
    }

    /// Opens a new installation, which then grants keys at once. If clients of an earlier cluster still
    /// hold locks, those can have two holders. So let a person name the cluster: a program that takes the id from the
    /// cluster would open its successor too. Returns whether the cluster was still waiting. Fails for another cluster, and
    /// after a restore or a `reopen`.
    pub async fn end_quarantine(&self, cluster: ClusterId) -> Result<bool, Error> {
        self.change_quarantine(Command::OpenInstallation { cluster }).await
    }

    /// Opens a cluster that is closed after a loss of data. It grants keys once the old leases are over, by the
    /// access policy that it has then, so apply the latest one first. Returns whether it is in quarantine.
    pub async fn reopen(&self) -> Result<bool, Error> {
        self.reopen_within(Duration::MAX).await
    }

    /// Like `reopen`, with the statement that no old lease lasts longer than this from now. If that is false, a lock can
    /// have two holders. It also shortens a wait that has begun, but not below five seconds.
    pub async fn reopen_within(&self, wait: Duration) -> Result<bool, Error> {
        let remaining_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        self.change_quarantine(Command::ShortenQuarantine { remaining_ms }).await
    }

    /// Sends the command to every shard. Returns whether any was in quarantine.
    async fn change_quarantine(&self, command: Command) -> Result<bool, Error> {
        let mut was_waiting = false;
        for shard in (0..self.client.shards()).map(ShardId) {
            let request = CommandRequest { shard, timeout_ms: 0, command: command.clone() };
            match self.client.outcome(shard, Request::Command(request)).await {
                Ok(_) => was_waiting = true,
                Err(error) if error.code() == ErrorCode::ALREADY_BEGUN => {}
                Err(error) => return Err(error),
            }
        }
        Ok(was_waiting)
    }

    /// Moves a shard's leadership to a node, or to one that the leader chooses.
    pub async fn transfer_leader(&self, shard: ShardId, to: Option<NodeId>) -> Result<(), Error> {
        let to = to.unwrap_or(NodeId(0));
        let request = TransferRequest { shard, to, timeout_ms: 0 };
        match self.client.inner.call(Some(shard), Request::Transfer(request)).await? {
            Reply::Transferred => Ok(()),
            _ => Err(unexpected_reply().into()),
        }
    }
}

/// A request to end another client's hold.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct ForceRelease {
    client: Client,
    key: Vec<u8>,
    token: Token,
    why: Vec<u8>,
    now: bool,
}

/// What a forced release did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForceReleased {
    /// The token of the hold.
    pub token: Token,
    /// Whether the key is free for others; false while the hold's last possible validity runs.
    pub passed_on: bool,
}

impl ForceRelease {
    /// Passes the key on at once, although the holder may still believe that it holds the key. Only
    /// resources that check tokens are safe then.
    pub const fn immediately(mut self) -> Self {
        self.now = true;
        self
    }
}

impl IntoFuture for ForceRelease {
    type Output = Result<ForceReleased, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, key, token, why, now } = self;
        Box::pin(async move {
            check_reason(&why)?;
            let who = client.label();
            let command = Command::ForceRelease { key: key.clone(), token, who, why, now };
            match client.command(key, command).await? {
                Outcome::Forced { token, passed_on, .. } => Ok(ForceReleased { token, passed_on }),
                _ => Err(unexpected_reply().into()),
            }
        })
    }
}

/// A listing of live sessions.
#[derive(Clone, Debug)]
#[must_use = "a listing does nothing until it is awaited"]
pub struct ListSessions {
    client: Client,
    after: (ShardId, LeaseId),
    limit: usize,
}

/// Live sessions. A session has a lease in each shard that it uses.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionPage {
    /// The leases, each with its shard.
    pub sessions: Vec<(ShardId, SessionInfo)>,
    /// Whether more leases follow the last one.
    pub more: bool,
}

impl ListSessions {
    /// Lists only leases after this one, to continue an earlier listing.
    pub const fn after(mut self, shard: ShardId, lease: LeaseId) -> Self {
        self.after = (shard, lease);
        self
    }

    /// Lists at most this many leases, and at least one. Default 1000.
    pub fn limit(mut self, limit: usize) -> Self {
        self.limit = limit.max(1);
        self
    }

    async fn run(self) -> Result<SessionPage, Error> {
        let (first, mut after) = self.after;
        let mut sessions = Vec::new();
        for shard in (first.0..self.client.shards()).map(ShardId) {
            loop {
                if sessions.len() > self.limit {
                    sessions.truncate(self.limit);
                    return Ok(SessionPage { sessions, more: true });
                }
                let page = self.page(shard, after).await?;
                sessions.extend(page.sessions.into_iter().map(|session| (shard, session)));
                match sessions.last() {
                    Some((_, last)) if page.more => after = last.lease,
                    _ => break,
                }
            }
            after = LeaseId(0);
        }
        let more = sessions.len() > self.limit;
        sessions.truncate(self.limit);
        Ok(SessionPage { sessions, more })
    }

    async fn page(&self, shard: ShardId, after: LeaseId) -> Result<SessionsReply, Error> {
        let request = SessionsRequest { shard, after, limit: PAGE_LEN_MAX, timeout_ms: 0 };
        match self.client.inner.call(Some(shard), Request::Sessions(request)).await? {
            Reply::Sessions(reply) => Ok(reply),
            _ => Err(unexpected_reply().into()),
        }
    }
}

impl IntoFuture for ListSessions {
    type Output = Result<SessionPage, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
