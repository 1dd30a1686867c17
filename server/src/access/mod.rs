//! Who a client is, and what it may do.
//!
//! The permissions file names identities and gives each its rights, as patterns of keys. A client
//! shows its identity once, in its hello; every request of its connection is then checked here,
//! before anything is proposed or forwarded. Without a permissions file nobody is asked.
//!
//! Rights are never checked in `apply`: nodes read the file at different moments, and replicas that
//! decide differently are no replicas. Invariants: what no rule allows is refused, and giving back
//! needs no right, so a change of the file never keeps anybody from releasing a lock.

mod audit;
mod check;
mod file;
mod grants;
mod identify;
mod label;
mod quota;
#[cfg(test)]
mod tests;
mod usage;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use leasehold_input::secret;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::reply::{ErrorReply, IdentityReply};

pub use self::file::{Permissions, SINCE_LINE, parse};
pub use self::grants::{Identity, Right};
pub use self::identify::{Credential, Remote};
pub use self::quota::Seat;
use self::quota::{REFILL_MS, Seats, Upkeep};
pub use self::usage::{Resource, Usage};
use crate::admin::{ByTenant, Counter, Metrics};

/// The permissions of this process, shared by its cores.
#[derive(Clone, Debug, Default)]
pub struct Access(Option<Arc<Source>>);

#[derive(Debug)]
struct Source {
    path: PathBuf,
    /// Read once per connection, never per request.
    permissions: Mutex<Arc<Permissions>>,
    /// Rises after each change of the permissions.
    changes: AtomicU64,
    /// The number of the present period.
    period: AtomicU64,
    connections: Seats,
    watches: Seats,
}

/// A client that has shown who it is.
#[derive(Clone, Debug)]
pub struct Principal {
    /// What it showed.
    pub credential: Credential,
    /// What that means in the present permissions file.
    pub identity: Arc<Identity>,
    /// Those of all its connections.
    watches: Seats,
    upkeep: Arc<Upkeep>,
    /// Shared by the copies of this value, all of which belong to one connection.
    _seat: Arc<Seat>,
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
        let permissions = Mutex::new(Arc::new(permissions));
        let (changes, period) = (AtomicU64::new(0), AtomicU64::new(0));
        let connections = Seats::shown_as(ByTenant::Connections);
        let watches = Seats::shown_as(ByTenant::Watches);
        let path = path.to_owned();
        let source = Source { path, permissions, changes, period, connections, watches };
        Self(Some(Arc::new(source)))
    }

    /// Reads the permissions file again. If it cannot be used, the former permissions stay, and
    /// the result is false. `seal` turns a digest into the one that `status` shows.
    pub fn reload(&self, metrics: &Arc<Metrics>, seal: impl Fn(u64) -> u64) -> bool {
        let Some(source) = &self.0 else { return true };
        match read(&source.path) {
            Ok(permissions) => {
                let digest = permissions.digest();
                *source.lock() = Arc::new(permissions);
                source.changes.fetch_add(1, Ordering::SeqCst);
                audit::reloaded(digest, seal(digest));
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
        let Some(source) = &self.0 else { return };
        let period = now_ns / (u64::from(REFILL_MS) * 1_000_000);
        let times = period.saturating_sub(source.period.fetch_max(period, Ordering::SeqCst));
        if times > 0 {
            audit::next_period();
            source.permissions().refill(times);
        }
    }

    /// Returns how often the permissions changed so far.
    pub fn changes(&self) -> u64 {
        self.0.as_ref().map_or(0, |source| source.changes.load(Ordering::SeqCst))
    }

    fn permissions(&self) -> Arc<Permissions> {
        self.0.as_ref().map(|source| source.permissions()).unwrap_or_default()
    }

    /// Returns the same client under the present permissions; `None` if they do not know it.
    pub fn renew(&self, principal: &Principal) -> Option<Principal> {
        let permissions = self.0.as_ref()?.permissions();
        let identity = permissions.identity(&principal.credential)?;
        // A client whose token now stands for another identity connects again as that one.
        let is_same = identity.name == principal.identity.name;
        let mut present = principal.clone();
        if identity.quota.rate != principal.identity.quota.rate {
            present.upkeep = Arc::new(Upkeep::beside(identity.quota.rate));
        }
        present.identity = Arc::clone(identity);
        is_same.then_some(present)
    }

    /// Whether clients must show who they are.
    pub fn is_restricted(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the digest of the present permissions file, to compare nodes; 0 without one.
    pub fn digest(&self) -> u64 {
        self.permissions().digest()
    }

    /// Returns who a client is; `None` if this node does not ask.
    pub fn identify(&self, remote: &Remote, token: &[u8]) -> Result<Option<Principal>, ErrorReply> {
        remote.check_certificate(None).map_err(|why| self.dismiss(None, remote, why))?;
        let Some(source) = &self.0 else { return Ok(None) };
        let principal = source.identify(remote, token)?;
        audit::connected(&principal, remote);
        Ok(Some(principal))
    }

    /// Records that a client's credential is no longer valid, and returns the error for the client.
    pub fn dismiss(&self, identity: Option<&Identity>, remote: &Remote, why: String) -> ErrorReply {
        if self.is_restricted() {
            audit::turned_away(identity.map_or("", |it| &it.name), remote.address, &why);
        }
        match remote.check_certificate(identity) {
            Ok(()) => ErrorReply::new(ErrorCode::IDENTITY_REFUSED, why),
            Err(_) => ErrorReply::new(ErrorCode::CERTIFICATE_REFUSED, why),
        }
    }

    /// Must be called if a client is refused before it can show who it is.
    pub fn turned_away(&self, address: SocketAddr, why: &str) {
        if self.is_restricted() {
            audit::turned_away("", address, why);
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
        Arc::clone(&self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Permissions>> {
        // A poisoned lock holds a whole value all the same: it is only ever replaced.
        self.permissions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn identify(&self, remote: &Remote, token: &[u8]) -> Result<Principal, ErrorReply> {
        let turn_away = |identity: &str, code, why: String| {
            audit::turned_away(identity, remote.address, &why);
            ErrorReply::new(code, why)
        };
        let unknown = |why| turn_away("", ErrorCode::IDENTITY_REFUSED, why);
        let permissions = self.permissions();
        let find = |token: &[u8]| {
            let credential = Credential::of(remote, token)?;
            match permissions.identity(&credential) {
                Some(identity) => Ok((credential, Arc::clone(identity))),
                None => Err(format!(
                    "{credential} is not in this node's permissions file, as it last read it"
                )),
            }
        };
        // An editor may have added a byte order mark or a blank. The bytes as they are come first,
        // because the permissions file may have the hash of those.
        let found = find(token).or_else(|why| find(&secret::visible(token).ok_or(why)?));
        let (credential, identity) = found.map_err(unknown)?;
        let revoked = |why| turn_away("", ErrorCode::CERTIFICATE_REFUSED, why);
        remote.check_certificate(Some(&identity)).map_err(revoked)?;
        let max = identity.quota.connections;
        let Some(seat) = self.connections.take(&identity, 1, max) else {
            identity.count(ByTenant::OverQuota, 1);
            let name = &identity.name;
            let text = format!("{name} has as many connections to this node as it may have: {max}");
            return Err(turn_away(name, ErrorCode::QUOTA_REACHED, text));
        };
        let (watches, upkeep) = (self.watches.clone(), Upkeep::beside(identity.quota.rate));
        let (upkeep, seat) = (Arc::new(upkeep), Arc::new(seat));
        Ok(Principal { credential, identity, watches, upkeep, _seat: seat })
    }
}

/// Reads and checks a permissions file. The error names the file and everything that is wrong.
pub fn read(path: &Path) -> Result<Permissions, String> {
    let named = |what: &str| format!("{}: {what}", path.display());
    let text = leasehold_input::toml::read(path).map_err(|why| named(&why))?;
    parse(&text).map_err(|problems| named(&problems.join("; ")))
}
