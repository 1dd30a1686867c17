//! From a peer's address, which may have a host name, to a connection after its handshake.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use leasehold_dial::Plan;
use leasehold_protocol::ids::NodeId;
use openraft::AsyncRuntime;

use super::identity::{Class, Identity};
use super::link::{Connection, Inbox};
use super::{HandshakeError, Peers};
use crate::env::{Env, Net};

/// Longest time to connect to one IP address, including the handshake.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why there is no connection.
pub(super) struct NotReached {
    /// For people.
    pub(super) reason: String,
    /// One for each IP address that was not silent.
    pub(super) errors: Vec<HandshakeError>,
    /// Whether every IP address refused. A node need not listen on all addresses of its name.
    pub(super) nobody_listens: bool,
}

impl NotReached {
    /// `attempts` has an error for each IP address, or `None` if it was silent.
    fn new(reason: String, attempts: Vec<Option<HandshakeError>>) -> Self {
        let refused = |error: &_| matches!(error, &Some(HandshakeError::NobodyListens(_)));
        let nobody_listens = !attempts.is_empty() && attempts.iter().all(refused);
        Self { reason, errors: attempts.into_iter().flatten().collect(), nobody_listens }
    }
}

impl<E: Env> Peers<E> {
    /// Connects to `addr`, where only `node` is accepted. Waits up to `look_up` for a name of which
    /// no address is known.
    pub(super) async fn dial(
        &self,
        node: NodeId,
        class: Class,
        addr: &str,
        look_up: Duration,
    ) -> Result<(Rc<Connection>, Inbox<E>), NotReached> {
        let me = self.identity.borrow().clone();
        let open = async |addr: &str, me: &Identity| self.open(node, class, addr, me).await;
        self.reach(me, addr, look_up, &open).await
    }

    /// Makes an attempt at the IP addresses of `addr`. Tries the previous secret too.
    pub(super) async fn reach<T>(
        &self,
        me: Identity,
        addr: &str,
        look_up: Duration,
        attempt: &impl AsyncFn(&str, &Identity) -> Result<T, HandshakeError>,
    ) -> Result<T, NotReached> {
        let not_reached = match self.reach_as(&me, addr, look_up, attempt).await {
            Ok(made) => return Ok(made),
            Err(not_reached) => not_reached,
        };
        match me.previous_secret.clone() {
            Some(secret) if not_reached.errors.iter().any(HandshakeError::is_other_secret) => {
                self.reach_as(&Identity { secret, ..me }, addr, look_up, attempt).await
            }
            _ => Err(not_reached),
        }
    }

    async fn reach_as<T>(
        &self,
        me: &Identity,
        addr: &str,
        look_up: Duration,
        attempt: &impl AsyncFn(&str, &Identity) -> Result<T, HandshakeError>,
    ) -> Result<T, NotReached> {
        let Some(name) = self.net.name(addr) else {
            let open = attempt(addr, me);
            return match E::Rt::timeout(CONNECT_TIMEOUT, open).await {
                Ok(Ok(made)) => Ok(made),
                Ok(Err(error)) => Err(NotReached::new(error.to_string(), vec![Some(error)])),
                Err(_) => {
                    let reason = format!("not connected within {CONNECT_TIMEOUT:?}");
                    Err(NotReached::new(reason, vec![None]))
                }
            };
        };
        let plan = Plan { look_up, connect: CONNECT_TIMEOUT, knows_peer: true };
        let open = |at: SocketAddr| async move { attempt(&at.to_string(), me).await };
        name.dial(plan, E::Rt::sleep, open).await.map_err(|unreached| {
            let reason = unreached.to_string();
            NotReached::new(
                reason,
                unreached.attempts.into_iter().map(|(_, error)| error).collect(),
            )
        })
    }

    /// Looks a name up before it is needed, because DNS may fail together with a leader.
    pub(super) fn prefetch(&self, addr: &str) {
        if let Some(name) = self.net.name(addr) {
            name.prefetch();
        }
    }

    /// Remembers from where a peer has connected, in case its name leads nowhere.
    pub(super) fn seen(&self, node: NodeId, ip: Option<IpAddr>) {
        let addr = self.address(node);
        if let (Some(name), Some(ip)) = (addr.and_then(|addr| self.net.name(&addr)), ip) {
            name.seen_at(ip);
        }
    }
}
