//! A listening socket and the thread that accepts its connections.
//!
//! It is a thread and not a task: `accept4` sets close-on-exec in the same step, no accepted socket
//! can be lost in a cancelled future, and if the process runs out of descriptors, the thread sleeps
//! instead of keeping a core busy. The thread runs until it is stopped; no error of a single accept
//! ends it.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use leasehold_dial::{Link, shorten_retransmission_timeout};
use socket2::{Domain, Protocol, Socket, Type};

use super::super::clock::OsClock;
use crate::env::{Clock, MonoTime};

/// Number of connections that the kernel queues until they are accepted; the clients of further
/// ones must retry.
const BACKLOG_LEN: i32 = 1024;

const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// Minimum interval between log messages about failing accepts.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Why a socket could not listen.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListenError {
    /// The address cannot be resolved.
    #[error("cannot listen on {addr}: the address cannot be resolved: {reason}")]
    Unresolved {
        /// The address as configured.
        addr: String,
        /// The resolver's error.
        reason: io::Error,
    },
    /// Another socket uses the port.
    #[error("cannot listen on {addr}: the port is in use, perhaps by another server")]
    InUse {
        /// The address as configured.
        addr: String,
    },
    /// Anything else.
    #[error("cannot listen on {addr}: {reason}")]
    Failed {
        /// The address as configured.
        addr: String,
        /// The kernel's error.
        reason: io::Error,
    },
}

/// A listening socket that does not share its port with other sockets.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
}

impl Listener {
    /// Listens on `HOST:PORT`, on the first address of the name that is available. Blocks during
    /// the name look-up: call it at startup, not on a core.
    pub fn bind(addr: &str, link: Link) -> Result<Self, ListenError> {
        let named = || addr.to_owned();
        let unresolved = |reason| ListenError::Unresolved { addr: named(), reason };
        let candidates = addr.to_socket_addrs().map_err(unresolved)?;
        let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
        for candidate in candidates {
            match bind_one(candidate, link) {
                Ok(socket) => return Ok(Self { socket }),
                Err(error) => last = error,
            }
        }
        match last.kind() {
            io::ErrorKind::AddrInUse => Err(ListenError::InUse { addr: named() }),
            _ => Err(ListenError::Failed { addr: named(), reason: last }),
        }
    }

    /// Returns the address on which it listens. If port 0 was requested, this has the actual port.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

fn bind_one(addr: SocketAddr, link: Link) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    // Allows a restart while old connections are still in TIME_WAIT. Unlike SO_REUSEPORT this does
    // not let two active listeners share the port.
    socket.set_reuse_address(true)?;
    shorten_retransmission_timeout(&socket, link);
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG_LEN)?;
    Ok(socket.into())
}

/// Counters of an accept thread.
#[derive(Debug, Default)]
pub struct AcceptCounters {
    /// Number of accepted connections.
    pub accepted: AtomicU64,
    /// Number of failed accepts, for example for lack of descriptors.
    pub failed: AtomicU64,
}

/// A running accept thread, which stops when this is dropped.
#[derive(Debug)]
pub struct Acceptor {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    listener: TcpListener,
    stopping: AtomicBool,
    counters: Arc<AcceptCounters>,
}

impl Acceptor {
    /// Accepts connections on a new thread and passes each socket to `deliver`, which must not
    /// block. A socket that `deliver` drops is closed.
    pub fn start<F>(listener: Listener, name: &str, deliver: F) -> Self
    where
        F: FnMut(OwnedFd, SocketAddr) + Send + 'static,
    {
        let shared = Arc::new(Shared {
            listener: listener.socket,
            stopping: AtomicBool::new(false),
            counters: Arc::default(),
        });
        let body = {
            let shared = Arc::clone(&shared);
            move || accept_until_stopped(&shared, deliver)
        };
        Self { shared, thread: Some(crate::threads::spawn(format!("accept-{name}"), body)) }
    }

    /// Returns the counters, which outlive the thread.
    pub fn counters(&self) -> Arc<AcceptCounters> {
        Arc::clone(&self.shared.counters)
    }

    /// Stops accepting. The port is free when this returns.
    pub fn stop(self) {}
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.shared.stopping.store(true, Ordering::Release);
        // Shutting down a listening socket ends a blocked accept. If this fails, the socket no
        // longer listens, which ends the accept too.
        let _ = rustix::net::shutdown(&self.shared.listener, rustix::net::Shutdown::Both);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // A panic of the thread has already printed its message.
            let _ = thread.join();
        }
    }
}

fn accept_until_stopped(shared: &Shared, mut deliver: impl FnMut(OwnedFd, SocketAddr)) {
    let mut trouble = Trouble::default();
    loop {
        let accepted = shared.listener.accept();
        if shared.stopping.load(Ordering::Acquire) {
            return;
        }
        match accepted {
            Ok((stream, peer)) => {
                trouble.over();
                shared.counters.accepted.fetch_add(1, Ordering::Relaxed);
                if let Some(fd) = prepared(stream) {
                    deliver(fd, peer);
                }
            }
            Err(error) => {
                shared.counters.failed.fetch_add(1, Ordering::Relaxed);
                thread::park_timeout(trouble.next(&error));
            }
        }
    }
}

/// Disables Nagle's algorithm, so that small messages are sent at once. Returns `None` if the
/// connection is already dead and refuses the option.
fn prepared(stream: TcpStream) -> Option<OwnedFd> {
    stream.set_nodelay(true).ok()?;
    Some(stream.into())
}

/// How long to wait after a failed accept, and whether to log it.
#[derive(Debug, Default)]
struct Trouble {
    backoff: Option<Duration>,
    logged_at: Option<MonoTime>,
    unlogged_count: u64,
}

impl Trouble {
    fn over(&mut self) {
        self.backoff = None;
    }

    fn next(&mut self, error: &io::Error) -> Duration {
        let wait = self.backoff.map_or(BACKOFF_MIN, |last| (last * 2).min(BACKOFF_MAX));
        self.backoff = Some(wait);
        self.unlogged_count += 1;
        let now = OsClock.now();
        if self.logged_at.is_none_or(|at| now.since(at) >= LOG_INTERVAL) {
            tracing::warn!(%error, count = self.unlogged_count, "cannot accept connections");
            self.logged_at = Some(now);
            self.unlogged_count = 0;
        }
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_its_limit_and_starts_over() {
        let mut trouble = Trouble::default();
        let error = io::Error::from_raw_os_error(libc::EMFILE);
        let mut waits = || trouble.next(&error).as_millis();
        let seen: Vec<u128> = (0..6).map(|_| waits()).collect();
        assert_eq!(seen, [10, 20, 40, 80, 100, 100]);
        trouble.over();
        assert_eq!(trouble.next(&error), BACKOFF_MIN);
    }

    #[test]
    fn a_burst_of_errors_is_one_log_line() {
        let mut trouble = Trouble::default();
        let error = io::Error::from_raw_os_error(libc::EMFILE);
        trouble.next(&error);
        let first = trouble.logged_at;
        assert!(first.is_some());
        trouble.next(&error);
        assert_eq!(trouble.logged_at, first);
        assert_eq!(trouble.unlogged_count, 1);
    }
}
