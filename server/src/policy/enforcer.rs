//! Puts a policy into effect at this node, and keeps copies in `data-dir` and `keep-dir`. All of this may take
//! long, and can run on any thread.
//!
//! `keep-dir` delays no revocation. A node enforces a policy at once, and reports its version only when its
//! copy is stored. A joining node deletes another cluster's copy.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use leasehold_protocol::access::{CredentialsInUse, NodeAccess};

use super::document::Policy;
use crate::access::{self, Access, Permissions};
use crate::identity::{Edition, FileError, delete_policy, load_policy, store_policy};
use crate::reload::Reload;
use crate::tls::{Revocations, Tls};

/// A handle to the edition that this node enforces; all clones share it.
#[derive(Clone, Debug)]
pub struct Enforcer {
    access: Access,
    tls: Option<Tls>,
    /// The directories that get a copy of each edition.
    dirs: Vec<PathBuf>,
    /// The edition of those copies.
    copied: Arc<AtomicU64>,
    fault: Arc<Mutex<Option<String>>>,
    policy: Arc<Mutex<Arc<Policy>>>,
    /// Held while revocations are replaced, so that the file's never overwrite a policy's.
    replacing: Arc<Mutex<()>>,
    on_change: Reload,
}

impl Enforcer {
    /// Creates the enforcer of a node that has neither TLS nor files.
    pub fn new(access: Access) -> Self {
        Self {
            access,
            tls: None,
            dirs: Vec::new(),
            copied: Arc::default(),
            fault: Arc::default(),
            policy: Arc::default(),
            replacing: Arc::default(),
            on_change: Reload::default(),
        }
    }

    /// Creates an enforcer, which at once enforces the newest copy in `dirs`, if there is one.
    pub fn open(access: Access, tls: Option<Tls>, dirs: &[&Path]) -> Result<Self, String> {
        let (enforcer, mut copies) = (Self { tls, ..Self::new(access) }, Vec::new());
        let unusable = |dir: &Path, why| {
            format!("the access policy in {} cannot be used: {why}", dir.display())
        };
        for dir in dirs {
            let Some(bytes) = load_policy(dir).map_err(|error| error.to_string())? else {
                continue;
            };
            copies.push((
                Policy::decode(&bytes).map_err(|why| unusable(dir, why))?.edition,
                dir,
                bytes,
            ));
        }
        if let Some((_, dir, bytes)) = copies.into_iter().max() {
            enforcer.enforce(&bytes).map_err(|why| unusable(dir, why))?;
        }
        enforcer.follow_file();
        Ok(enforcer)
    }

    /// Refuses the nodes' certificates that the permissions file refuses, beside what the policy revokes.
    pub fn follow_file(&self) {
        let _turn = self.replacing.lock().unwrap_or_else(PoisonError::into_inner);
        self.refuse_certificates(&self.policy(), &self.access.permissions());
    }

    fn refuse_certificates(&self, policy: &Policy, permissions: &Permissions) {
        if let Some(tls) = &self.tls {
            tls.enforce(Revocations::import(&policy.revoked).with_nodes(permissions.nodes_since()));
        }
    }

    /// From now on, stores the enforced edition in `dirs`.
    #[must_use]
    pub fn copying_to(self, dirs: &[&Path]) -> Self {
        let enforcer = Self { dirs: dirs.iter().copied().map(Path::to_owned).collect(), ..self };
        if enforcer.lacks_copies() {
            enforcer.store_copies();
        }
        enforcer
    }

    pub(super) fn lacks_copies(&self) -> bool {
        !self.dirs.is_empty() && self.copied.load(Ordering::Relaxed) < self.policy().edition
    }

    /// Stores the enforced edition. Returns whether that has worked.
    pub(super) fn store_copies(&self) -> bool {
        let policy = self.policy();
        let bytes = policy.encode();
        let lacks = |dir: &&PathBuf| !load_policy(dir).is_ok_and(|it| it.as_ref() == Some(&bytes));
        let stored = self.dirs.iter().filter(lacks).try_for_each(|dir| store_policy(dir, &bytes));
        match &stored {
            Ok(()) => self.copied.store(policy.edition, Ordering::Relaxed),
            Err(error) => tracing::error!(
                "the access policy is enforced, but its copy was not stored: {error}"
            ),
        }
        *self.fault.lock().unwrap_or_else(PoisonError::into_inner) =
            stored.as_ref().err().map(ToString::to_string);
        stored.is_ok()
    }

    /// Returns the edition that this node enforces.
    pub fn edition(&self) -> Edition {
        self.policy().id()
    }

    /// Returns the edition of an encoded policy.
    pub fn edition_of(bytes: &[u8]) -> Edition {
        Policy::decode(bytes).unwrap_or_default().id()
    }

    /// Returns the policy that this node enforces, for `inherit` on another node.
    pub fn export(&self) -> Vec<u8> {
        self.policy().encode()
    }

    /// Replaces the copies by another node's policy, or by none, before this node has a cluster. Returns
    /// whether the node must start again, because the enforced edition can only rise.
    pub fn inherit(&self, bytes: &[u8]) -> Result<bool, FileError> {
        let (own, new) = (self.edition(), Self::edition_of(bytes));
        for dir in &self.dirs {
            if new.number == 0 { delete_policy(dir) } else { store_policy(dir, bytes) }?;
        }
        if new.number > own.number {
            self.adopt(bytes);
        }
        Ok(new.number <= own.number && new != own)
    }

    /// Returns why the enforced edition is not stored.
    pub fn fault(&self) -> Option<String> {
        self.fault.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Runs `action` whenever a new edition is enforced, on a thread that may block.
    pub fn on_change(&self, action: impl FnMut() + Send + 'static) {
        self.on_change.add(action);
    }

    /// Enforces a policy of the log. If it cannot be enforced, the fences of the shards
    /// keep this node's clients out.
    pub(super) fn adopt(&self, bytes: &[u8]) {
        if let Err(why) = self.enforce(bytes) {
            tracing::error!("the access policy cannot be used, so no client is served: {why}");
        }
    }

    fn enforce(&self, bytes: &[u8]) -> Result<(), String> {
        let policy = Policy::decode(bytes)?;
        let permissions =
            access::parse_accepted(&policy.permissions).map_err(|all| all.join("; "))?;
        let (edition, revoked) = (policy.edition, policy.revoked_certificates());
        let turn = self.replacing.lock().unwrap_or_else(PoisonError::into_inner);
        // First, because the new edition tells connections that their certificates were reviewed.
        self.refuse_certificates(&policy, &permissions.revoking(self.access.file().revoked()));
        if self.access.enforce(edition, permissions) {
            tracing::info!(edition, revoked, "the cluster's access policy is enforced");
        } else {
            tracing::error!(
                "the cluster has an access policy, so this node serves no client until it is \
                 restarted with the key `permissions`"
            );
        }
        *self.policy.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(policy);
        drop(turn);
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
        // An edition that this node reports must outlive the loss of all logs.
        let copied =
            if self.lacks_copies() { self.copied.load(Ordering::Relaxed) } else { u64::MAX };
        NodeAccess {
            edition: self.access.edition().min(copied),
            is_restricted: self.access.is_restricted(),
            chain: self.tls.as_ref().map_or_default(Tls::chain),
            credentials: if with_credentials {
                self.access.in_use().list()
            } else {
                CredentialsInUse::default()
            },
        }
    }
}
