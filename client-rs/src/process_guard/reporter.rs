//! The client's end of the socket.
//!
//! Reports contain secrets. The program may have closed the inherited descriptor, and its number may
//! be in use for something else, so nothing is sent before the socket is recognised.

use std::fmt;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd, RawFd};

use leasehold_protocol::ids::ClusterId;
use rustix::fs::{FileType, fstat};
use rustix::net::{SendFlags, SocketType, send, sockopt};
use rustix::process::{getegid, geteuid, getgid, getuid};

use super::VARIABLE;
use super::message::{self, Destination, REPORTS_MAX};
use crate::config::Config;
use crate::core::LeaseReport;

/// See the module.
pub(crate) struct Reporter {
    socket: OwnedFd,
    destination: Destination,
}

impl Reporter {
    /// Returns `None` unless this process has inherited the socket of a guard.
    pub(crate) fn find(config: &Config) -> Option<Self> {
        let named = std::env::var(VARIABLE).ok().filter(|named| !named.is_empty())?;
        let Some(socket) = inherited(&named) else {
            let text = "names no usable socket: after a crash, locks pass on with the TTL";
            crate::shield::shielded(|| tracing::warn!("{VARIABLE} {text}"));
            return None;
        };
        Some(Self { socket, destination: Destination::of(config) })
    }

    /// Never waits. If the guard has died or does not read, the reports are lost.
    pub(crate) fn send(&self, cluster: ClusterId, reports: &[LeaseReport]) {
        for reports in reports.chunks(REPORTS_MAX) {
            let message = message::encode(&self.destination, cluster, reports);
            let _ = send(&self.socket, &message, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        }
    }
}

impl fmt::Debug for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket.fmt(f)
    }
}

/// Returns `DEVICE:INODE` of a socket, which no other socket has.
pub(super) fn identity(socket: impl AsFd) -> Option<String> {
    let stat = fstat(socket).ok()?;
    let is_socket = FileType::from_raw_mode(stat.st_mode) == FileType::Socket;
    is_socket.then(|| format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Returns a copy of the descriptor that `named` describes.
fn inherited(named: &str) -> Option<OwnedFd> {
    let (number, expected) = named.split_once(':')?;
    let number = number.parse::<RawFd>().ok().filter(|number| *number >= 0)?;
    // SAFETY: it is not -1. It may be closed or have another owner, so it is only inspected and
    // copied, which the kernel checks and which does not affect it.
    #[allow(unsafe_code, reason = "an inherited descriptor is known only by its number")]
    let found = unsafe { BorrowedFd::borrow_raw(number) };
    let is_expected = |socket: BorrowedFd<'_>| identity(socket).is_some_and(|it| it == expected);
    // Also before the copy is made: closing the copy of a file would drop the program's locks on it.
    let socket = is_expected(found).then(|| found.try_clone_to_owned().ok())??;
    (is_expected(socket.as_fd()) && is_trusted(&socket)).then_some(socket)
}

/// A set-user-ID program must not trust its environment, and no other user gets the secrets.
fn is_trusted(socket: &OwnedFd) -> bool {
    let is_privileged = getuid() != geteuid() || getgid() != getegid();
    let maker = sockopt::socket_peercred(socket).map(|maker| maker.uid);
    let is_ours = maker.is_ok_and(|maker| maker == geteuid() || maker.is_root());
    is_ours && !is_privileged && sockopt::socket_type(socket) == Ok(SocketType::SEQPACKET)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    use super::super::Ledger;
    use super::*;

    #[tokio::test]
    async fn only_the_guards_own_socket_is_accepted() {
        let (_ledger, _socket, named) = Ledger::open().expect("descriptors are left");
        assert!(inherited(&named).is_some());
        let (_other, other_socket, _) = Ledger::open().expect("descriptors are left");
        let file = tempfile::tempfile().expect("writable");
        let (_, identity_of_guard) = named.split_once(':').expect("it has parts");
        for number in [other_socket.as_raw_fd(), file.as_raw_fd(), 1_000_000, -1] {
            assert!(inherited(&format!("{number}:{identity_of_guard}")).is_none(), "{number}");
        }
        let (stream, _) = UnixStream::pair().expect("descriptors are left");
        let own = identity(&stream).expect("it is a socket");
        for named in [&format!("{}:{own}", stream.as_raw_fd()), "", "3", "x:y"] {
            assert!(inherited(named).is_none(), "{named}");
        }
    }
}
