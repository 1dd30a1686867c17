//! Who a client is, and what it may do.
//!
//! The permissions file names identities and gives each its rights, as patterns of keys. A client
//! shows its identity once, in its hello; every request of its connection is then checked here,
//! before anything is proposed or forwarded. Without a permissions file nobody is asked.
//! Once the cluster has a policy, its permissions replace those of the file. What the file revokes
//! stays revoked, because the policy may be older than the file, as after a restore.
//! Without a policy, a wait that has lost its right ends once its shard's leader has reloaded the file.
//!
//! Rights are never checked in `apply`: nodes read the file at different moments, and replicas that
//! decide differently are no replicas. Invariants: what no rule allows is refused, and giving back
//! needs no right, so a change of the file never keeps anybody from releasing a lock.

mod audit;
mod check;
mod comment;
mod file;
mod grants;
mod identify;
mod in_use;
mod label;
mod load;
mod pass;
mod quota;
#[cfg(test)]
mod tests;
mod usage;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use leasehold_input::secret;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::reply::{ErrorReply, IdentityReply};

pub use self::file::{
    NODE_PREFIX, Permissions, Revoked, SINCE_LINE, WITHDRAWN_LINE, WITHDRAWN_RIGHT_LINE, parse,
    parse_accepted,
};
pub use self::grants::{Identity, Pattern, Right};
pub use self::identify::{Credential, Remote};
pub use self::in_use::{InUse, Presence, merge as merge_credentials};
pub use self::load::{Load, Meter, Ranking};
pub use self::pass::{Label, Local, Pass, Shown, number_of};
pub use self::quota::Seat;
use self::quota::{REFILL_MS, Seats, Upkeep};
pub use self::usage::{Resource, Usage};
use crate::admin::{ByTenant, Counter, Metrics};

/// The permissions of this process, shared by its cores.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// `None` if this node asks nobody.
    source: Option<Arc<Source>>,
    /// Rises after each change of the permissions or the revoked certificates.
    changes: Arc<AtomicU64>,
    in_use: Arc<InUse>,
    load: Arc<Load>,
}

#[derive(Debug)]
struct Source {
    path: PathBuf,
    /// Read once per connection, never per request.
    permissions: Mutex<Layers>,
    /// The edition of the policy that they belong to; 0 while they are the file's.
    edition: AtomicU64,
    /// The administrator whom this node admits whatever the permissions say.
    rescue: OnceLock<Permissions>,
    /// The number of the present period.
    period: AtomicU64,
    connections: Seats,
    /// Those of them that could make room.
    idle: Seats,
    watches: Seats,
}

/// A node's permissions, and what they are made of.
#[derive(Debug)]
struct Layers {
    file: Arc<Permissions>,
    policy: Option<Arc<Permissions>>,
    enforced: Arc<Permissions>,
}

impl Layers {
    fn new(file: Arc<Permissions>, policy: Option<Arc<Permissions>>) -> Self {
        let enforced = match &policy {
            Some(policy) => Arc::new(policy.revoking(file.revoked())),
            None => Arc::clone(&file),
        };
        Self { file, policy, enforced }
    }
}

/// A client that has shown who it is.
#[derive(Clone, Debug)]
pub struct Principal {
    /// What it showed.
    pub credential: Credential,
    /// What that means in the present permissions file.
    pub identity: Arc<Identity>,
    /// Whether it showed the node's rescue token.
    is_rescuer: bool,
    /// Those of all its connections.
    watches: Seats,
    upkeep: Arc<Upkeep>,
    /// Shared by the copies of this value, all of which belong to one connection.
    _seat: Option<Arc<Seat>>,
    /// Whether the connection has no seat, because its identity's quota was used up.
    pub is_over_quota: bool,
}

impl Access {
    /// Access by a permissions file. Without one, every client may do everything, and operators
    /// prove the cluster secret.
    pub fn open(path: Option<&Path>) -> Result<Self, String> {
        let Some(path) = path else { return Ok(Self::default()) };
        Ok(Self::with(read(path)?, path))
    }

    /// Access by `permissions`, which `reload` reads again from `path`.
    pub fn with(permissions: Permissions, path: &Path) -> Self {
        let permissions = Mutex::new(Layers::new(Arc::new(permissions), None));
        let (edition, period, rescue) = (AtomicU64::new(0), AtomicU64::new(0), OnceLock::new());
        let connections = Seats::shown_as(ByTenant::Connections);
        let watches = Seats::shown_as(ByTenant::Watches);
        let path = path.to_owned();
        let source = Source {
            path,
            permissions,
            edition,
            rescue,
            period,
            connections,
            idle: Seats::default(),
            watches,
        };
        Self { source: Some(Arc::new(source)), ..Self::default() }
    }

    /// Admits whoever shows this access token as the administrator `rescue`.
    pub fn admit_rescuer(&self, token: &[u8]) -> Result<(), String> {
        let source = self.source.as_ref().ok_or("it needs `permissions`")?;
        identify::check_length(token)?;
        let hash = Credential::hash_text(token);
        let text = format!("[rescue]\nadmin = true\ntoken-sha256 = '{hash}'");
        source.rescue.get_or_init(|| parse(&text).expect("it is well-formed"));
        Ok(())
    }

    /// Replaces the permissions with those of the cluster's policy, for good. Returns false if this
    /// node has no permissions.
    pub fn enforce(&self, edition: u64, permissions: Permissions) -> bool {
        let Some(source) = &self.source else { return false };
        audit::policy_enforced(edition, permissions.digest());
        let mut present = source.lock();
        *present = Layers::new(Arc::clone(&present.file), Some(Arc::new(permissions)));
        source.edition.store(edition, Ordering::SeqCst);
        self.note_change();
        true
    }

    /// Returns the edition of the policy that is enforced; 0 while the node uses its files. What is
    /// checked after this call is checked against this edition or a later one.
    pub fn edition(&self) -> u64 {
        self.source.as_ref().map_or(0, |source| source.edition.load(Ordering::SeqCst))
    }

    /// Returns the credentials that clients have used lately.
    pub const fn in_use(&self) -> &Arc<InUse> {
        &self.in_use
    }

    /// Returns how many requests each client sends.
    pub const fn load(&self) -> &Arc<Load> {
        &self.load
    }

    /// Returns whether a client that has shown this would still be admitted.
    pub fn admits(&self, Shown { credential, remote }: &Shown) -> bool {
        let Some((source, credential)) = self.source.as_ref().zip(credential.as_ref()) else {
            return remote.check_certificate(None).is_ok();
        };
        source.identity(credential).is_some_and(|it| remote.check_certificate(Some(&it)).is_ok())
    }

    /// Reads the permissions file again. If it cannot be used, the former permissions stay, and
    /// the result is false. `seal` turns a digest into the one that `status` shows.
    pub fn reload(&self, metrics: &Arc<Metrics>, seal: impl Fn(u64) -> u64) -> bool {
        let Some(source) = &self.source else { return true };
        match source.reread() {
            Ok(()) => {
                self.note_change();
                let present = source.lock();
                let digest = present.file.digest();
                match &present.policy {
                    None => audit::reloaded(digest, seal(digest)),
                    Some(policy) if policy.digest() == digest => {}
                    Some(_) => tracing::warn!(
                        "the permissions file differs from the cluster's policy, and is ignored \
                         except for its revocations; `leasehold policy apply` changes the policy"
                    ),
                }
                true
            }
            Err(error) => {
                metrics.handle(0).count(Counter::ReloadErrors);
                tracing::error!(
                    "the permissions file cannot be used, and nothing changes: {error}"
                );
                false
            }
        }
    }

    /// Must be called at least twice a second by some core: renews the clients' allowances and that of
    /// the audit trail. `now_ns` is the time of a monotonic clock.
    pub fn refill(&self, now_ns: u64) {
        self.in_use.set_time(now_ns / 1_000_000_000);
        let Some(source) = &self.source else { return };
        let period = now_ns / (u64::from(REFILL_MS) * 1_000_000);
        let times = period.saturating_sub(source.period.fetch_max(period, Ordering::SeqCst));
        if times > 0 {
            audit::next_period();
            source.permissions().refill(times);
        }
    }

    /// Has all connections and waits checked again, because a credential may have become invalid.
    pub fn note_change(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns how often the permissions or the revoked certificates may have changed so far.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Returns the present permissions.
    pub fn permissions(&self) -> Arc<Permissions> {
        self.source.as_ref().map(|source| source.permissions()).unwrap_or_default()
    }

    /// Returns the node's own file, as it was last read.
    pub fn file(&self) -> Arc<Permissions> {
        self.source.as_ref().map(|source| Arc::clone(&source.lock().file)).unwrap_or_default()
    }

    /// Returns the permissions as the policy states them, or the file if there is no policy.
    pub fn stated_permissions(&self) -> Arc<Permissions> {
        let Some(source) = &self.source else { return Arc::default() };
        let layers = source.lock();
        Arc::clone(layers.policy.as_ref().unwrap_or(&layers.file))
    }

    /// Returns the same client under the present permissions; `None` if they do not know it.
    pub fn renew(&self, principal: &Principal) -> Option<Principal> {
        let identity = self.source.as_ref()?.identity(&principal.credential)?;
        // A client whose token now stands for another identity connects again as that one.
        let is_same = identity.name == principal.identity.name;
        let mut present = principal.clone();
        if identity.quota.rate != principal.identity.quota.rate {
            present.upkeep = Arc::new(Upkeep::beside(identity.quota.rate));
        }
        present.identity = identity;
        is_same.then_some(present)
    }

    /// Whether clients must show who they are.
    pub fn is_restricted(&self) -> bool {
        self.source.is_some()
    }

    /// Returns the digest of the present permissions file, to compare nodes; 0 without one.
    pub fn digest(&self) -> u64 {
        self.permissions().digest()
    }

    /// Returns who a client is; `None` if this node does not ask.
    pub fn identify(&self, remote: &Remote, token: &[u8]) -> Result<Option<Principal>, ErrorReply> {
        remote.check_certificate(None).map_err(|why| self.dismiss(None, remote, why))?;
        let Some(source) = &self.source else { return Ok(None) };
        let principal = source.identify(remote, token)?;
        audit::connected(&principal, remote);
        Ok(Some(principal))
    }

    /// Counts a connection without a seat towards its identity's quota. That is then exceeded, until an idle
    /// connection sees the surplus and ends. Returns false if there is no such connection.
    pub fn settle(&self, client: &mut Principal) -> bool {
        let Some(source) = self.source.as_ref().filter(|_| client.is_over_quota) else {
            return true;
        };
        let max = source.connections_with_idle(&client.identity);
        let Some(seat) = source.connections.take(&client.identity, 1, max) else { return false };
        *client = Principal { _seat: Some(Arc::new(seat)), is_over_quota: false, ..client.clone() };
        true
    }

    /// Returns whether the client's identity has more connections than its quota allows.
    pub fn has_surplus(&self, client: &Principal) -> bool {
        let max = client.identity.quota.connections;
        let is_exceeded = |source: &Arc<Source>| source.connections.taken(&client.identity) > max;
        max != u32::MAX && self.source.as_ref().is_some_and(is_exceeded)
    }

    /// Counts the client's connection as idle, as long as the seat is kept.
    pub fn note_idle(&self, client: &Principal) -> Option<Seat> {
        self.source.as_ref()?.idle.take(&client.identity, 1, u32::MAX)
    }

    /// Records that a client's credential is no longer valid, and returns the error for the client.
    pub fn dismiss(&self, client: Option<&Principal>, remote: &Remote, why: String) -> ErrorReply {
        let identity = client.map(|client| &*client.identity);
        if self.is_restricted() {
            let credential = client.map(|client| &client.credential);
            audit::turned_away(
                identity.map_or("", |it| &it.name),
                credential,
                remote.address,
                &why,
            );
        }
        match remote.check_certificate(identity) {
            Ok(()) => ErrorReply::new(ErrorCode::IDENTITY_REFUSED, why),
            Err(_) => ErrorReply::new(ErrorCode::CERTIFICATE_REFUSED, why),
        }
    }

    /// Must be called if a client is refused before it can show who it is.
    pub fn turned_away(&self, address: SocketAddr, why: &str) {
        if self.is_restricted() {
            audit::turned_away("", None, address, why);
        }
    }
}

impl Principal {
    /// Takes a seat for a watch, which must be kept as long as the watch.
    pub fn begin_watch(&self) -> Result<Seat, ErrorReply> {
        let max = self.identity.quota.watches;
        self.watches.take(&self.identity, 1, max).ok_or_else(|| {
            self.identity.count(ByTenant::OverQuota, 1);
            let name = &self.identity.name;
            let text = format!("{name} has as many watches at this node as it may: {max}");
            ErrorReply::new(ErrorCode::WATCHES_FULL, text)
        })
    }

    /// Counts an error that the client gets, if its rights or quotas are the reason.
    pub fn count_error(&self, code: ErrorCode) {
        match code {
            ErrorCode::PERMISSION_DENIED => self.identity.count(ByTenant::Denied, 1),
            ErrorCode::QUOTA_REACHED => self.identity.count(ByTenant::OverQuota, 1),
            _ => {}
        }
    }

    /// Allows the connection further renewals and releases. Must be called twice a second.
    pub fn refill(&self) {
        self.upkeep.refill();
    }

    /// Returns what the client may know of itself: its name and its rights.
    pub fn describe(&self) -> IdentityReply {
        let Identity { name, admin, .. } = &*self.identity;
        IdentityReply {
            name: name.to_string(),
            read: self.identity.patterns(Right::Read),
            lock: self.identity.patterns(Right::Lock),
            force: self.identity.patterns(Right::Force),
            admin: *admin,
        }
    }
}

impl Source {
    fn permissions(&self) -> Arc<Permissions> {
        Arc::clone(&self.lock().enforced)
    }

    /// Replaces the file's permissions, unless that would undo a revocation.
    fn reread(&self) -> Result<(), String> {
        let file = Arc::new(read(&self.path)?);
        let mut present = self.lock();
        let next = Layers::new(file, present.policy.clone());
        if let Some(credential) = present.enforced.revived_by(&next.enforced) {
            return Err(format!(
                "{}: {credential} would work again, so the file may be an old one; install the \
                 newest, or restart the node to accept this one",
                self.path.display()
            ));
        }
        *present = next;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Layers> {
        // A poisoned lock holds a whole value all the same: it is only ever replaced.
        self.permissions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn rescuer(&self, credential: &Credential) -> Option<&Arc<Identity>> {
        let is_token = matches!(credential, Credential::Token(_));
        self.rescue.get().filter(|_| is_token)?.identity(credential)
    }

    fn identity(&self, credential: &Credential) -> Option<Arc<Identity>> {
        self.rescuer(credential).or(self.lock().enforced.identity(credential)).cloned()
    }

    /// Whether the policy has this access token, so that only the file can be why it is refused.
    fn is_withdrawn_by_file(&self, credential: &Credential) -> bool {
        self.lock().policy.as_ref().is_some_and(|policy| policy.identity(credential).is_some())
    }

    /// Returns how many connections an identity may have if its idle ones make room.
    fn connections_with_idle(&self, identity: &Identity) -> u32 {
        identity.quota.connections.saturating_add(self.idle.taken(identity))
    }

    fn identify(&self, remote: &Remote, token: &[u8]) -> Result<Principal, ErrorReply> {
        let turn_away = |identity: &str, code, why: String| {
            let credential = Credential::of(remote, token).ok();
            audit::turned_away(identity, credential.as_ref(), remote.address, &why);
            ErrorReply::new(code, why)
        };
        let unknown = |why| turn_away("", ErrorCode::IDENTITY_REFUSED, why);
        let find = |token: &[u8]| {
            let credential = Credential::of(remote, token)?;
            match (self.identity(&credential), self.edition.load(Ordering::SeqCst)) {
                (Some(identity), _) => Ok((credential, identity)),
                _ if self.is_withdrawn_by_file(&credential) => {
                    Err(format!("{credential} is withdrawn by this node's permissions file"))
                }
                (None, 0) => Err(format!(
                    "{credential} is not in this node's permissions file, as it last read it"
                )),
                (None, edition) => {
                    Err(format!("{credential} is not in edition {edition} of the access policy"))
                }
            }
        };
        // An editor may have added a byte order mark or a blank. The bytes as they are come first,
        // because the permissions file may have the hash of those.
        let found = find(token).or_else(|why| find(&secret::visible(token).ok_or(why)?));
        let (credential, identity) = found.map_err(unknown)?;
        let revoked = |why| turn_away("", ErrorCode::CERTIFICATE_REFUSED, why);
        remote.check_certificate(Some(&identity)).map_err(revoked)?;
        let max = identity.quota.connections;
        let seat = self.connections.take(&identity, 1, max);
        let (is_over_quota, seat) = (seat.is_none(), seat.map(Arc::new));
        let (watches, upkeep) =
            (self.watches.clone(), Arc::new(Upkeep::beside(identity.quota.rate)));
        let is_rescuer = self.rescuer(&credential).is_some();
        Ok(Principal {
            credential,
            identity,
            is_rescuer,
            watches,
            upkeep,
            _seat: seat,
            is_over_quota,
        })
    }
}

/// Reads and checks a permissions file. The error names the file and everything that is wrong.
pub fn read(path: &Path) -> Result<Permissions, String> {
    let named = |what: &str| format!("{}: {what}", path.display());
    let text = leasehold_input::toml::read(path).map_err(|why| named(&why))?;
    parse(&text).map_err(|problems| named(&problems.join("; ")))
}
