//! The guard's end of the socket: the leases that were reported, and a connection to each cluster,
//! which is made in advance.
//!
//! A destination may name its cluster, and a restore gives that name to a new cluster. Reports do not
//! say which of the two has a lease, so the guard turns to the new one when the old one does not answer.
//! Unlike a program, the guard holds no locks, and may do so at once. A request to the wrong cluster
//! does no harm, because only the program's own leases have its secrets.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Secret, ShardId};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{AbandonRequest, HoldsRequest, Request};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair, sockopt};
use tokio::io::Interest;
use tokio::net::UnixDatagram;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::message::{self, Destination, LEN_MAX};
use super::reporter::identity;
use crate::client::Client;
use crate::error::{Error, ErrorKind};

/// Maximum number of clusters and identities, and of the leases of each. Further ones expire.
const DESTINATIONS_MAX: usize = 64;
const LEASES_MAX: usize = 256 * 1024;
/// Number of leases that are abandoned at the same time.
const IN_FLIGHT: usize = 1024;
/// Room for reports that the guard has not read yet. The kernel may allow less.
const BUFFER_LEN: usize = 4 * 1024 * 1024;
const CONNECT_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// A healthy cluster usually answers sooner, and is spared the connections of the search.
const SEEK_REPLACEMENT_AFTER: Duration = Duration::from_millis(25);

/// See the module.
pub struct Ledger {
    /// Its type is `SEQPACKET`, which is read in the same way.
    socket: UnixDatagram,
    buffer: Vec<u8>,
    accounts: BTreeMap<Destination, Account>,
}

/// The live leases of one destination.
struct Account {
    connection: Arc<Connection>,
    leases: BTreeMap<(ShardId, LeaseId), Secret>,
}

/// The client of one destination.
struct Connection {
    destination: Destination,
    client: OnceCell<Client>,
}

impl Connection {
    async fn client(&self) -> Result<&Client, Error> {
        self.client.get_or_try_init(|| connect(&self.destination)).await
    }

    /// Connects anew, and returns the client if another cluster has the name of `known` now.
    async fn find_replacement(&self, known: &Client) -> Option<Client> {
        let config = self.destination.config().ok()?;
        let selects_by_name = config.cluster == Some(known.cluster_name());
        if !selects_by_name {
            return None;
        }
        let client = Client::with_config(config).await.ok()?;
        (client.cluster_id() != known.cluster_id()).then_some(client)
    }

    async fn await_replacement(&self, known: &Client) -> Client {
        tokio::time::sleep(SEEK_REPLACEMENT_AFTER).await;
        loop {
            if let Some(client) = self.find_replacement(known).await {
                return client;
            }
            tokio::time::sleep(CONNECT_AGAIN_AFTER).await;
        }
    }
}

impl Ledger {
    /// Returns also the socket that the program must inherit, and the value of `VARIABLE` for it.
    pub fn open() -> io::Result<(Self, OwnedFd, String)> {
        let (family, flags) = (AddressFamily::UNIX, SocketFlags::CLOEXEC);
        let (ours, theirs) = socketpair(family, SocketType::SEQPACKET, flags, None)?;
        sockopt::set_socket_send_buffer_size(&theirs, BUFFER_LEN)?;
        let identity = identity(&theirs).ok_or_else(io::Error::last_os_error)?;
        let named = format!("{}:{identity}", theirs.as_raw_fd());
        let ours = std::os::unix::net::UnixDatagram::from(ours);
        ours.set_nonblocking(true)?;
        let socket = UnixDatagram::from_std(ours)?;
        Ok((Self { socket, buffer: vec![0; LEN_MAX], accounts: BTreeMap::new() }, theirs, named))
    }

    /// Collects reports. Returns once no process has the socket any more. May be cancelled and
    /// called again.
    pub async fn collect(&mut self) -> io::Result<()> {
        loop {
            let ready = self.socket.ready(Interest::READABLE).await?;
            match self.socket.try_recv(&mut self.buffer) {
                // An empty message has the same length as the end.
                Ok(0) if ready.is_read_closed() => return Ok(()),
                // Only the runtime can find out which it was.
                Ok(0) => tokio::task::yield_now().await,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                len => self.record(len?),
            }
        }
    }

    fn record(&mut self, len: usize) {
        let Some((destination, reports)) = message::decode(&self.buffer[..len]) else { return };
        if self.accounts.len() == DESTINATIONS_MAX && !self.accounts.contains_key(&destination) {
            return;
        }
        let account = self.accounts.entry(destination).or_insert_with_key(Account::new);
        for report in reports {
            let id = (report.shard, report.lease);
            match report.secret {
                Some(secret) if account.leases.len() < LEASES_MAX => {
                    account.leases.insert(id, secret)
                }
                _ => account.leases.remove(&id),
            };
        }
    }

    /// Whether no reported lease is live.
    pub fn is_empty(&self) -> bool {
        self.accounts.values().all(|account| account.leases.is_empty())
    }

    /// Asks the clusters whether a reported lease is still live, and forgets the leases that have
    /// ended. A lease that neither holds nor waits for a key counts only if `count_idle` is set.
    pub async fn has_live_lease(&mut self, count_idle: bool) -> Result<bool, Error> {
        for account in self.accounts.values_mut() {
            for ((shard, lease), secret) in account.leases.clone() {
                match account.ask(|client| read_holds(client, (shard, lease), secret)).await {
                    Ok(Reply::Holds(reply))
                        if !count_idle && reply.holds.is_empty() && reply.waits.is_empty() => {}
                    Ok(_) => return Ok(true),
                    Err(error)
                        if matches!(
                            error.code(),
                            ErrorCode::LEASE_DEAD | ErrorCode::WRONG_CLUSTER
                        ) =>
                    {
                        account.leases.remove(&(shard, lease));
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(false)
    }

    /// Ends all live leases as lost, and returns the first error. Call it only after every process
    /// that could report has ended, and `collect` has returned.
    pub async fn abandon_all(self, cause: &str) -> Result<(), Error> {
        let accounts = self.accounts.into_values().filter(|account| !account.leases.is_empty());
        let all: JoinSet<_> = accounts.map(|account| account.abandon(cause.to_owned())).collect();
        // The leases of a cluster that was replaced have ended with it.
        all.join_all().await.into_iter().filter(|it| !it.as_ref().is_err_and(is_replaced)).collect()
    }
}

impl Account {
    fn new(destination: &Destination) -> Self {
        let connection =
            Arc::new(Connection { destination: destination.clone(), client: OnceCell::new() });
        let in_advance = Arc::clone(&connection);
        tokio::spawn(async move { in_advance.client().await.is_ok() });
        Self { connection, leases: BTreeMap::new() }
    }

    /// Sends requests to the destination's cluster, and again to its replacement if there is one.
    async fn ask<T, F>(&mut self, requests: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let known = self.connection.client().await?;
        let replacement = tokio::select! {
            answer = requests(known.clone()) => match answer {
                Err(error) if is_replaced(&error) => {
                    self.connection.find_replacement(known).await.ok_or(error)?
                }
                answer => return answer,
            },
            replacement = self.connection.await_replacement(known) => replacement,
        };
        let destination = self.connection.destination.clone();
        self.connection = Arc::new(Connection { destination, client: replacement.clone().into() });
        requests(replacement).await
    }

    async fn abandon(mut self, cause: String) -> Result<(), Error> {
        let mut first = Ok(());
        for leases in Vec::from_iter(std::mem::take(&mut self.leases)).chunks(IN_FLIGHT) {
            let abandon_these = |client: Client| {
                let one =
                    |(id, secret): &(_, _)| abandon(client.clone(), *id, *secret, cause.clone());
                let all: JoinSet<_> = leases.iter().map(one).collect();
                async { all.join_all().await.into_iter().collect::<Result<(), Error>>() }
            };
            first = first.and(self.ask(abandon_these).await);
        }
        first
    }
}

fn is_replaced(error: &Error) -> bool {
    error.code() == ErrorCode::WRONG_CLUSTER
}

/// A lease in a shard that the client's cluster lacks belongs to another cluster of that name.
fn check_shard(client: &Client, shard: ShardId) -> Result<(), Error> {
    if shard.0 < client.shards() { Ok(()) } else { Err(ErrorCode::WRONG_CLUSTER.into()) }
}

async fn read_holds(
    client: Client,
    (shard, lease): (ShardId, LeaseId),
    secret: Secret,
) -> Result<Reply, Error> {
    check_shard(&client, shard)?;
    let request = Request::Holds(HoldsRequest { shard, lease, secret, timeout_ms: 0 });
    Ok(client.inner.call(Some(shard), request).await?)
}

/// Keeps trying while the cluster is unavailable.
async fn connect(destination: &Destination) -> Result<Client, Error> {
    loop {
        match Client::with_config(destination.config()?).await {
            Ok(client) => {
                // No lease has this id. The request only connects the client to the shard's leader.
                for id in (0..client.shards()).map(|shard| (ShardId(shard), LeaseId(0))) {
                    tokio::spawn(abandon(client.clone(), id, Secret::default(), String::new()));
                }
                return Ok(client);
            }
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Unknown) => {
                tokio::time::sleep(CONNECT_AGAIN_AFTER).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Succeeds also if the lease had ended before.
async fn abandon(
    client: Client,
    (shard, lease): (ShardId, LeaseId),
    secret: Secret,
    cause: String,
) -> Result<(), Error> {
    check_shard(&client, shard)?;
    let request = AbandonRequest { shard, lease, secret, cause: cause.into(), timeout_ms: 0 };
    client.inner.call(Some(shard), Request::Abandon(request)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_end_is_seen_right_after_a_last_report() {
        let (mut ledger, theirs, _) = Ledger::open().unwrap();
        rustix::io::write(&theirs, b"report").unwrap();
        ledger.socket.readable().await.unwrap();
        drop(theirs);
        ledger.collect().await.unwrap();
    }
}
