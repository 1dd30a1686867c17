//! Puts a policy into effect at this node, and keeps a copy in its data directory. All of this may take
//! long, and can run on any thread.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use leasehold_protocol::access::{CredentialsInUse, NodeAccess};

use super::document::Policy;
use crate::access::{self, Access};
use crate::identity::{load_policy, store_policy};
use crate::reload::Reload;
use crate::tls::Tls;

/// A handle to the edition that this node enforces; all clones share it.
#[derive(Clone, Debug)]
pub struct Enforcer {
    access: Access,
    tls: Option<Tls>,
    data_dir: Option<PathBuf>,
    policy: Arc<Mutex<Arc<Policy>>>,
    on_change: Reload,
}

impl Enforcer {
    /// Creates the enforcer of a node that has neither TLS nor files.
    pub fn new(access: Access) -> Self {
        Self {
            access,
            tls: None,
            data_dir: None,
            policy: Arc::default(),
            on_change: Reload::default(),
        }
    }

    /// Creates an enforcer, which at once enforces the policy in the data directory, if there is one.
    pub fn open(access: Access, tls: Option<Tls>, data_dir: &Path) -> Result<Self, String> {
        let enforcer = Self { tls, data_dir: Some(data_dir.to_owned()), ..Self::new(access) };
        if let Some(bytes) = load_policy(data_dir).map_err(|error| error.to_string())? {
            enforcer.enforce(&bytes).map_err(|why| {
                format!("the access policy in {} cannot be used: {why}", data_dir.display())
            })?;
        }
        Ok(enforcer)
    }

    /// Runs `action` whenever a new edition is enforced, on a thread that may block.
    pub fn on_change(&self, action: impl FnMut() + Send + 'static) {
        self.on_change.add(action);
    }

    /// Enforces a policy of the log, and stores it. If it cannot be enforced, the fences of the shards
    /// keep this node's clients out.
    pub(super) fn adopt(&self, bytes: &[u8]) {
        if let Err(why) = self.enforce(bytes) {
            return tracing::error!(
                "the access policy cannot be used, so no client is served: {why}"
            );
        }
        if let Some(Err(error)) = self.data_dir.as_ref().map(|dir| store_policy(dir, bytes)) {
            tracing::error!("the access policy is enforced, but its copy was not stored: {error}");
        }
    }

    fn enforce(&self, bytes: &[u8]) -> Result<(), String> {
        let policy = Policy::decode(bytes)?;
        let permissions = access::parse(&policy.permissions).map_err(|all| all.join("; "))?;
        let (edition, revoked) = (policy.edition, policy.revoked_certificates());
        // First, because the new edition tells connections that their certificates were reviewed.
        if let Some(tls) = &self.tls {
            tls.enforce(&policy.revoked);
        }
        if self.access.enforce(edition, permissions) {
            tracing::info!(edition, revoked, "the cluster's access policy is enforced");
        } else {
            tracing::error!(
                "the cluster has an access policy, so this node serves no client until it is \
                 restarted with the key `permissions`"
            );
        }
        *self.policy.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(policy);
        self.on_change.run();
        Ok(())
    }

    /// Returns when the edition that this node enforces was applied, in Unix milliseconds.
    pub fn applied_ms(&self) -> Option<u64> {
        Some(self.policy()).filter(|policy| policy.edition > 0).map(|policy| policy.applied_ms)
    }

    /// Returns the newest policy that this node has.
    pub(super) fn policy(&self) -> Arc<Policy> {
        Arc::clone(&self.policy.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) const fn access(&self) -> &Access {
        &self.access
    }

    pub(super) const fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    pub(super) fn describe(&self, with_credentials: bool) -> NodeAccess {
        NodeAccess {
            edition: self.access.edition(),
            is_restricted: self.access.is_restricted(),
            chain: self.tls.as_ref().map(Tls::chain).unwrap_or_default(),
            credentials: if with_credentials {
                self.access.in_use().list()
            } else {
                CredentialsInUse::default()
            },
        }
    }
}
