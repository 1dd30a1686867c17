//! The access policy that the cluster carries in the log of shard 0: permissions and revoked
//! certificates, in numbered editions.
//!
//! Each node has one `PolicyService`, on the core of shard 0. It enforces each edition once the node has
//! applied it (`enforcer`). At the leader it also checks proposals (`revise`), writes them to the log,
//! and then fences all shards, so that they refuse the clients of nodes that lag (`change`). Until the
//! first edition, nodes use their own files.
//!
//! Invariants: a node's edition only rises; no revocation and no withdrawal of a right is taken back unless the administrator
//! allows that; long work on a policy never runs on a core.
//!
//! Only a client's own node checks its credential, so one node that missed a revocation would let a thief back
//! in. Hence the fences (`shard::policy`). Three other designs were rejected:
//!
//! - Passing signed files between nodes. A cut-off node or a concurrent change still wins.
//! - Checking credentials in `apply`. Every shard would need the policy, and renewals never reach the log.
//! - A lease on the policy. All clients would depend on shard 0.
//!
//! An administrator can grant any right. A restore hands the policy to the first node, which logs it during the
//! quarantine. That policy can be older than the files, so a node enforces the revocations of its files beside
//! the policy's.

mod change;
mod document;
mod enforcer;
mod nodes;
mod revise;
mod rights;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::access::{AccessAction, AccessReply, AccessRequest, InternalAction};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ClusterId;
use leasehold_protocol::reply::{ErrorReply, Reply};
use leasehold_protocol::request::Request;
use openraft::AsyncRuntime;

use self::change::Uploads;
pub use self::enforcer::Enforcer;
pub use self::revise::revived_serial;
pub use self::rights::dropped as dropped_rights;
use crate::admin::{CoreHandle, Gauge};
use crate::env::Env;
use crate::env::channels::{Notify, Semaphore};
use crate::raft::Peers;
use crate::reply::ReplyTo;
use crate::shard::{Origin, Shard};

/// Interval between two checks for a new edition. It adds to the time until a revocation is in force.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Number of such checks between two reviews of the credentials in use, which visit every credential.
const LOOKS_PER_REVIEW: usize = 8;

/// Pause after a copy of the policy could not be stored. Each failure is logged.
const COPY_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// The parts of a node that its `PolicyService` uses.
pub struct Context<E: Env> {
    /// Shard 0 of this node.
    pub shard: Rc<Shard<E>>,
    /// Sends a request to the leader of its shard.
    pub route: Box<dyn Fn(Request, ReplyTo)>,
    /// The other nodes.
    pub peers: Rc<Peers<E>>,
    /// Number of shards.
    pub shards: u32,
    /// See `Heritage::ancestors`.
    pub ancestors: Vec<(ClusterId, u64)>,
    /// Enforces the policy at this node.
    pub enforcer: Enforcer,
    /// The metrics of the core.
    pub metrics: CoreHandle,
    /// Dates each edition.
    pub clock: E::Clock,
}

/// Keeps this node on the newest edition, and answers requests about the policy.
pub struct PolicyService<E: Env> {
    context: Context<E>,
    /// The last edition that was given to the enforcer.
    followed: Cell<u64>,
    /// Held while an edition is being installed.
    following: Semaphore,
    /// Notified when an edition has been installed.
    installed: Notify,
    /// Held while a proposal is checked and stored.
    changing: Semaphore,
    /// The proposals that clients are sending to this node.
    uploads: RefCell<Uploads>,
    /// The last edition with which this node has fenced all shards.
    in_force: Cell<u64>,
}

impl<E: Env> PolicyService<E> {
    /// Creates the service, and starts its tasks.
    pub fn start(context: Context<E>) -> Rc<Self> {
        let service = Rc::new(Self {
            followed: Cell::new(context.enforcer.policy().edition),
            context,
            following: Semaphore::new(1),
            installed: Notify::new(),
            changing: Semaphore::new(1),
            uploads: RefCell::default(),
            in_force: Cell::new(0),
        });
        drop(E::Rt::spawn(Rc::clone(&service).run_enforcement()));
        drop(E::Rt::spawn(Rc::clone(&service).run_completion()));
        drop(E::Rt::spawn(Rc::clone(&service).run_copying()));
        service
    }

    /// Answers a request that concerns no particular shard.
    pub fn handle(self: &Rc<Self>, request: AccessRequest, to: ReplyTo, origin: Origin) {
        let is_for_any_node =
            matches!(request.action, AccessAction::Credentials | AccessAction::Internal(_));
        if !is_for_any_node && self.context.shard.leading().is_none() {
            let timeout_ms = request.timeout_ms;
            return self.context.shard.pass_on(Request::Access(request), timeout_ms, to, origin);
        }
        let service = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            to.send(&service.answer(request).await.map_or_else(Reply::Error, Reply::Access));
        });
    }

    async fn answer(&self, request: AccessRequest) -> Result<AccessReply, ErrorReply> {
        match request.action {
            AccessAction::Show { with_permissions } => {
                self.show(with_permissions, request.timeout_ms).await
            }
            AccessAction::Upload { upload, offset, bytes } => {
                self.uploads.borrow_mut().add(upload, offset, &bytes)
            }
            AccessAction::Apply(apply) => self.apply(apply, request.timeout_ms).await,
            AccessAction::Ancestors => Ok(AccessReply::Ancestors(self.context.ancestors.clone())),
            AccessAction::Credentials => Ok(AccessReply::Credentials(self.credentials().await)),
            AccessAction::Internal(InternalAction::Describe { with_credentials }) => {
                Ok(AccessReply::Node(self.context.enforcer.describe(with_credentials)))
            }
            AccessAction::Internal(_) | AccessAction::EndSessions(_) => {
                Err(error_of(ErrorCode::WRONG_SHARD))
            }
        }
    }

    /// Returns the edition that this node has applied.
    fn applied_edition(&self) -> u64 {
        self.context.shard.state().borrow().policy().edition()
    }

    /// Follows the policy and the credentials in use as long as the node runs.
    async fn run_enforcement(self: Rc<Self>) {
        loop {
            let access = self.context.enforcer.access();
            let expiry = access.in_use().review(|shown| access.admits(shown));
            self.context.metrics.set(Gauge::ClientCertificateExpires, expiry.unwrap_or(0));
            for _ in 0..LOOKS_PER_REVIEW {
                self.follow().await;
                E::doze(LOOK_EVERY).await;
            }
        }
    }

    /// Keeps the stored copies up to date. It is a task of its own, because `keep-dir` may hang or be
    /// full while the node works.
    async fn run_copying(self: Rc<Self>) {
        loop {
            self.installed.until(|| self.context.enforcer.lacks_copies()).await;
            let enforcer = self.context.enforcer.clone();
            if !E::offload(move || enforcer.store_copies()).await {
                E::Rt::sleep(COPY_AGAIN_AFTER).await;
            }
        }
    }

    /// Returns once the edition that this node has applied is enforced.
    async fn follow(&self) {
        let _turn = self.following.acquire().await;
        let edition = self.applied_edition();
        if edition > self.followed.get() {
            let bytes = self.context.shard.state().borrow().policy().bytes();
            let enforcer = self.context.enforcer.clone();
            E::offload(move || enforcer.adopt(&bytes)).await;
            self.followed.set(edition);
            self.installed.notify_one();
        }
    }
}

fn error_of(code: ErrorCode) -> ErrorReply {
    ErrorReply::new(code, code.text())
}

fn refusal(why: String) -> ErrorReply {
    ErrorReply::new(ErrorCode::POLICY_REFUSED, why)
}
