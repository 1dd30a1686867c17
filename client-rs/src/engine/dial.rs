//! From an address, which may have a host name, to a stream.
//!
//! The addresses of a name race up to the node's hello, so that neither a frozen node nor one of
//! another cluster can win. The core sees only one of them.

use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use leasehold_dial::{Link, Name, Plan, shorten_retransmission_timeout};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::Engine;
use super::keyring::Keys;
use crate::clock::BootTime;
use crate::core::{ConnId, Greeting, StreamState};
use crate::error::Failure;

/// How long a connection waits for the first answer of DNS. Calls have their own deadlines.
const LOOK_UP_WAIT: Duration = Duration::from_secs(30);
/// Short-lived clients need not look up the other nodes.
const PREFETCH_AFTER: Duration = Duration::from_secs(1);
/// Number of bytes of a hello that are read at a time.
const HELLO_READ_LEN: usize = 1024;

pub(super) enum Stream {
    Plain(TcpStream),
    #[cfg(feature = "tls-no-provider")]
    Tls(Box<tokio_rustls::client::TlsStream<crate::tls::Socket>>),
    #[cfg(test)]
    OfTest(Box<dyn Bytes>),
}

pub(super) trait Bytes: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Bytes for T {}

impl Stream {
    #[inline]
    pub(super) fn bytes(&mut self) -> Pin<&mut dyn Bytes> {
        Pin::new(match self {
            Self::Plain(stream) => stream,
            #[cfg(feature = "tls-no-provider")]
            Self::Tls(stream) => &mut **stream,
            #[cfg(test)]
            Self::OfTest(stream) => &mut **stream,
        })
    }

    pub(super) fn descriptor(&self) -> RawFd {
        match self {
            Self::Plain(stream) => stream.as_raw_fd(),
            #[cfg(feature = "tls-no-provider")]
            Self::Tls(stream) => stream.get_ref().0.0.as_raw_fd(),
            #[cfg(test)]
            Self::OfTest(_) => -1,
        }
    }
}

/// A stream on which a node has answered the hello.
pub(super) struct Greeted {
    pub(super) stream: Stream,
    pub(super) greeting: Greeting,
    pub(super) at: SocketAddr,
    pub(super) keys: Arc<Keys>,
}

/// Opens a stream, encrypted if the client is configured so.
pub(super) async fn open(
    engine: &Engine,
    conn: ConnId,
    keys: &Keys,
    addr: SocketAddr,
) -> io::Result<Stream> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    shorten_retransmission_timeout(&socket, Link::ToNode);
    let stream = socket.connect(addr).await?;
    let report = |state| engine.lock().core.conn_reached(conn, state);
    report(StreamState::Open);
    stream.set_nodelay(true)?;
    #[cfg(feature = "tls-no-provider")]
    if let Some(tls) = &keys.tls {
        report(StreamState::Encrypting);
        let stream = tls.connect(stream).await?;
        report(StreamState::Open);
        return Ok(Stream::Tls(Box::new(stream)));
    }
    let sends_token = !keys.credentials.token.is_empty();
    if sends_token && !stream.peer_addr()?.ip().to_canonical().is_loopback() {
        let text = "an access token is not sent to another machine without encryption";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    Ok(Stream::Plain(stream))
}

/// Why a stream ended, or could not be opened.
pub(super) fn explain(error: &io::Error) -> Failure {
    #[cfg(feature = "tls-no-provider")]
    return crate::tls::explain(error);
    #[cfg(not(feature = "tls-no-provider"))]
    Failure::unreachable(error.to_string())
}

/// Why one address of a name is not used.
enum Miss {
    /// It answered, but not as a node that the client may use.
    Refused(Box<Greeted>),
    Failed(Failure),
}

impl fmt::Display for Miss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(_) => f.write_str("the handshake failed"),
            Self::Failed(failure) => f.write_str(&failure.message),
        }
    }
}

/// Returns a stream to a node of the client's cluster, with its first answer. If there is none, it
/// returns a stream on which the handshake was refused: the core decides what follows from that.
pub(super) async fn dial(engine: &Engine, conn: ConnId, name: &Name) -> Result<Greeted, Failure> {
    let plan = {
        let core = &mut engine.lock().core;
        let connect = core.hand_over_connect_limit(conn);
        Plan { look_up: LOOK_UP_WAIT, connect, knows_peer: core.transport().knows_cluster() }
    };
    let unreached = match name.dial(plan, tokio::time::sleep, |at| attempt(engine, conn, at)).await
    {
        Ok(greeted) => return Ok(greeted),
        Err(unreached) => unreached,
    };
    let mut failure = Failure::unreachable(unreached.to_string());
    let unreachable = failure.code;
    for miss in unreached.attempts.into_iter().filter_map(|(_, miss)| miss) {
        match miss {
            Miss::Refused(greeted) => return Ok(*greeted),
            Miss::Failed(why) if failure.code == unreachable => failure.code = why.code,
            Miss::Failed(_) => {}
        }
    }
    Err(failure)
}

async fn attempt(engine: &Engine, conn: ConnId, addr: SocketAddr) -> Result<Greeted, Miss> {
    let greeted = reach(engine, conn, addr).await.map_err(Miss::Failed)?;
    if engine.lock().core.would_accept(&greeted.greeting) {
        Ok(greeted)
    } else {
        Err(Miss::Refused(Box::new(greeted)))
    }
}

/// Greets a node with the newest keys, or with those in reserve if it refuses them.
pub(super) async fn reach(
    engine: &Engine,
    conn: ConnId,
    addr: SocketAddr,
) -> Result<Greeted, Failure> {
    let newest = engine.keyring.newest();
    let first = reach_with(engine, conn, addr, Arc::clone(&newest)).await;
    let is_refused = first.as_ref().is_err_and(Failure::refuses_credential);
    match engine.keyring.reserve_for(&newest) {
        Some(reserve) if is_refused => reach_with(engine, conn, addr, reserve).await,
        _ => first,
    }
}

/// Greets a node. A refusal of the keys is an error; other refusals are left to the core.
pub(super) async fn reach_with(
    engine: &Engine,
    conn: ConnId,
    at: SocketAddr,
    keys: Arc<Keys>,
) -> Result<Greeted, Failure> {
    let mut stream = open(engine, conn, &keys, at).await.map_err(|error| explain(&error))?;
    let greeting = greet(engine, &keys, stream.bytes()).await.map_err(|error| explain(&error))?;
    match greeting.failure() {
        Some(refusal) if refusal.refuses_credential() => return Err(refusal),
        Some(_) => {}
        None => engine.keyring.accepted(&keys),
    }
    Ok(Greeted { stream, greeting, at, keys })
}

/// Sends the hello, and reads until it is answered.
async fn greet(
    engine: &Engine,
    keys: &Keys,
    mut stream: Pin<&mut dyn Bytes>,
) -> io::Result<Greeting> {
    let sent_at = BootTime::now();
    let mut wire = engine.lock().core.transport().new_wire(sent_at, &keys.credentials);
    stream.write_all(&wire.take_output(Vec::new())).await?;
    stream.flush().await?;
    let mut buffer = vec![0; HELLO_READ_LEN];
    loop {
        let len = stream.read(&mut buffer).await?;
        if len == 0 {
            return Err(io::Error::other("the node closed the connection"));
        }
        wire.feed(&buffer[..len], BootTime::now().0);
        if let Some(answer) = wire.poll_event() {
            return Ok(Greeting { wire, sent_at, answer });
        }
    }
}

/// Looks up the names of all nodes before they are needed, because DNS may fail together with the
/// node in use.
pub(super) async fn prefetch(engine: &Engine) {
    tokio::time::sleep(PREFETCH_AFTER).await;
    let nodes = engine.lock().core.transport().members();
    nodes
        .iter()
        .filter_map(|(_, addr)| engine.threads.name_of(addr))
        .for_each(|name| name.prefetch());
}

/// Says for each endpoint why the client is not connected to it; `None` if a node is connected.
pub(crate) fn why_unconnected(engine: &Engine, endpoints: &[String]) -> Option<Failure> {
    let inner = engine.lock();
    let transport = inner.core.transport();
    let why = |addr: &String| {
        let of_name = || Some(format!("{addr}: {}", Name::of(addr)?.error()?));
        let known = transport.last_failure(addr).map(|why| why.message.clone()).or_else(of_name);
        known.unwrap_or_else(|| format!("{addr}: no answer"))
    };
    (!transport.is_connected()).then(|| Failure {
        hindrance: endpoints.iter().find_map(|addr| transport.last_failure(addr)?.hindrance),
        ..Failure::unreachable(endpoints.iter().map(why).collect::<Vec<_>>().join("; "))
    })
}
