//! One client of the cluster for each access token, so that nodes see each caller's own identity.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::{Client, Config, Error, ErrorKind};
use leasehold_input::show::printable;
use lru::LruCache;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::caller::Caller;
use crate::options::{Anonymous, Limits};
use crate::status::{self, refusal};

/// Clients that connect at the same time. Others wait for their turn.
const CONNECTING_MAX: usize = 16;
/// Time limit for that wait.
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long an unused client is kept: the longest TTL, so that a renewal finds it connected.
const IDLE_MAX: Duration = Duration::from_mins(10);
/// Clients beyond `--max-tokens`, so that other tokens' calls cannot keep a renewal out.
const RESERVE: usize = 256;

/// The callers by their token, which is empty for those without one, with the time of their last use.
type Callers = LruCache<Vec<u8>, (Arc<Caller>, Instant)>;

/// See the module.
pub(crate) struct Pool {
    config: Config,
    pub(crate) limits: Limits,
    anonymous: Anonymous,
    callers: Mutex<Callers>,
    connecting: Arc<Semaphore>,
    /// A token takes one turn at a time, however many connections send it.
    turns: Mutex<BTreeMap<Vec<u8>, Arc<tokio::sync::Mutex<()>>>>,
    stopping: watch::Sender<bool>,
}

impl Pool {
    pub(crate) fn new(config: Config, limits: Limits, anonymous: Anonymous) -> Self {
        let callers = LruCache::unbounded().into();
        let connecting = Semaphore::new(CONNECTING_MAX).into();
        let (turns, stopping) = (Mutex::default(), watch::Sender::new(false));
        Self { config, limits, anonymous, callers, connecting, turns, stopping }
    }

    /// Returns the caller with this token, if it is in the pool.
    pub(crate) fn find(&self, token: &[u8]) -> Option<Arc<Caller>> {
        find(&mut self.callers(), token)
    }

    /// Adds the caller with this token, in the turn of its connection. A token enters the pool only
    /// after a node has accepted it, so invented ones displace nobody.
    pub(crate) async fn connect(
        self: Arc<Self>,
        token: Vec<u8>,
        connection: Arc<tokio::sync::Mutex<()>>,
    ) -> Result<Arc<Caller>, Status> {
        let all = Arc::clone(&self.connecting);
        let turn = async {
            let connection = connection.lock_owned().await;
            let own = Arc::clone(lock(&self.turns).entry(token.clone()).or_default());
            (connection, own.lock_owned().await, all.acquire_owned().await)
        };
        let turn = tokio::time::timeout(TURN_WAIT_MAX, turn)
            .await
            .map_err(|_| refusal(ErrorCode::UNREACHABLE, "the gateway is still connecting"))?;
        if let Some(caller) = self.find(&token) {
            return Ok(caller);
        }
        // It outlives the call, or else calls with short deadlines could never connect.
        let connecting = tokio::spawn(async move {
            let (_turn, client) = (turn, self.client(&token).await?);
            let caller = Caller::new(client, self.limits, self.stopping.subscribe());
            let caller = self.add(&token, caller.map_err(status::of)?)?;
            tokio::spawn(self.drop_if_refused(token, &caller));
            Ok(caller)
        });
        connecting.await.map_err(|error| refusal(ErrorCode::INTERNAL, error.to_string()))?
    }

    /// Removes a caller when the nodes refuse its credential, which its client would keep trying.
    fn drop_if_refused(
        self: Arc<Self>,
        token: Vec<u8>,
        caller: &Arc<Caller>,
    ) -> impl Future<Output = ()> + use<> {
        let (refused, caller) = (caller.client.refused(), Arc::downgrade(caller));
        async move {
            let Some(refusal) = refused.await else { return };
            let mut callers = self.callers();
            if callers.peek(&token).is_some_and(|(it, _)| Arc::as_ptr(it) == caller.as_ptr()) {
                callers.pop(&token);
                tracing::warn!("dropped a caller's client: {}", printable(refusal.message()));
            }
        }
    }

    async fn client(&self, token: &[u8]) -> Result<Client, Status> {
        let unknown = |text: &str| refusal(ErrorCode::IDENTITY_REFUSED, text);
        let no_token = || unknown("send an access token as `authorization: Bearer TOKEN`");
        let needs_token = self.anonymous == Anonymous::Refused;
        let config = match token {
            [] if needs_token => return Err(no_token()),
            [] => self.config.clone(),
            _ => self.config.clone().access_token(token).map_err(|why| unknown(why.message()))?,
        };
        // Its first call may renew a lock that was taken with another token, or through another gateway.
        let connected = Client::with_config(config.resuming()).await;
        let client = connected.map_err(|error| match error.code() {
            ErrorCode::IDENTITY_REFUSED if !token.is_empty() => {
                unknown(&format!("the cluster refuses this access token ({})", error.message()))
            }
            ErrorCode::IDENTITY_REFUSED if self.anonymous == Anonymous::Nobody => no_token(),
            _ => unconnected(&error),
        })?;
        if needs_token && client.who_am_i().await.map_err(status::of)?.name.is_empty() {
            let text = "the nodes have no permissions file, so they cannot check access tokens";
            return Err(unconnected(&Error::new(ErrorCode::INVALID_CONFIG, text)));
        }
        Ok(client)
    }

    /// Adds a caller, if need be in place of an idle one. Callers that may renew a lock go last.
    fn add(&self, token: &[u8], caller: Caller) -> Result<Arc<Caller>, Status> {
        let mut callers = self.callers();
        if let Some(first) = find(&mut callers, token) {
            return Ok(first);
        }
        let most = self.limits.tokens as usize;
        if callers.len() >= most {
            drop_idle(&mut callers, Duration::ZERO, |it| !it.has_locked.load(Ordering::Relaxed));
        }
        if callers.len() >= most + RESERVE && !drop_idle(&mut callers, Duration::ZERO, |_| true) {
            let text = format!("the gateway has calls of over {most} access tokens (--max-tokens)");
            return Err(refusal(ErrorCode::TOO_MANY_CONNECTIONS, text));
        }
        let caller = Arc::new(caller);
        callers.put(token.to_vec(), (Arc::clone(&caller), Instant::now()));
        Ok(caller)
    }

    /// Closes unused clients, which count against their quotas.
    pub(crate) fn sweep(&self) {
        let mut callers = self.callers();
        for (_, (caller, used)) in &mut *callers {
            if Arc::strong_count(caller) > 1 {
                *used = Instant::now();
            }
        }
        while drop_idle(&mut callers, IDLE_MAX, |_| true) {}
        lock(&self.turns).retain(|_, turn| Arc::strong_count(turn) > 1);
    }

    /// Ends all waits and streams.
    pub(crate) fn stop(&self) {
        self.stopping.send_replace(true);
    }

    /// Waits until the cluster has confirmed that the ended waits have left their queues.
    pub(crate) async fn close(&self) {
        let callers = std::mem::replace(&mut *self.callers(), LruCache::unbounded());
        // Closing a client during a call could release the lock that the call renews.
        let idle = callers.into_iter().filter_map(|(_, (caller, _))| Arc::into_inner(caller));
        idle.map(|caller| caller.client.close()).collect::<JoinSet<_>>().join_all().await;
    }

    fn callers(&self) -> MutexGuard<'_, Callers> {
        lock(&self.callers)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn find(callers: &mut Callers, token: &[u8]) -> Option<Arc<Caller>> {
    let (caller, used) = callers.get_mut(token)?;
    *used = Instant::now();
    Some(Arc::clone(caller))
}

/// Removes the oldest fitting caller that has had no call in progress for this long.
fn drop_idle(callers: &mut Callers, idle: Duration, fits: impl Fn(&Caller) -> bool) -> bool {
    let oldest = callers.iter().rev().find(|(_, (caller, used))| {
        Arc::strong_count(caller) == 1 && used.elapsed() >= idle && fits(caller)
    });
    oldest.map(|(token, _)| token.clone()).and_then(|token| callers.pop(&token)).is_some()
}

/// Returns the status of a failure to connect, and logs it. The call itself was never sent.
fn unconnected(error: &Error) -> Status {
    let text = format!("the gateway cannot use its cluster: {}", error.message());
    tracing::warn!("{text}");
    match error.kind() {
        ErrorKind::Unavailable => refusal(error.code(), text),
        ErrorKind::Unknown => refusal(ErrorCode::UNREACHABLE, text),
        _ => status::with_code(Code::FailedPrecondition, &Error::new(error.code(), text)),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use leasehold_harness::cluster::{Cluster, Spec, token_hash};

    use super::*;
    use crate::options::Options;

    #[tokio::test]
    async fn on_a_public_address_only_a_token_that_the_cluster_checks_is_accepted() {
        let options = Options::parse_from(["gateway", "--tls-cert=a", "--tls-key=b"]);
        let anonymous = options.anonymous(([0, 0, 0, 0], 7450).into()).expect("it has TLS");
        let token = "s".repeat(32);
        let known = format!("[known]\ntoken-sha256 = '{}'", token_hash(&token));
        for (permissions, expected) in [(None, Some(Code::FailedPrecondition)), (Some(known), None)]
        {
            let cluster =
                Cluster::start(Spec { nodes: 1, permissions, ..Spec::default() }).unwrap();
            let pool = Pool::new(cluster.client_config(), options.limits, anonymous);
            let refusal =
                async |token: &str| pool.client(token.as_bytes()).await.err().map(|it| it.code());
            assert_eq!(refusal(&token).await, expected);
            assert_eq!(refusal("").await, Some(Code::Unauthenticated));
        }
    }
}
