//! Free loopback ports.
//!
//! They are drawn from below the kernel's range for outgoing connections, so that no connection of
//! a running test can take the port of a node that is about to restart.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

/// Lowest port drawn; `leaseholdd dev --port 0` stays below it.
pub const PORT_MIN: u16 = 20_000;
/// Highest port drawn; Linux starts its own range at 32,768.
const PORT_MAX: u16 = 31_999;
/// Draws before giving up.
const TRIES_MAX: usize = 1_000;

/// Ports are drawn in turn, from a random one on. A port looks free until its node has started, so
/// random draws could give it to two tests of one program.
static NEXT: LazyLock<AtomicU32> =
    LazyLock::new(|| AtomicU32::new(u16::from_le_bytes(crate::random::bytes()).into()));

/// Returns an unused loopback address whose port is not in `taken`, and adds the port to `taken`.
pub fn free(taken: &mut Vec<u16>) -> io::Result<SocketAddr> {
    for _ in 0..TRIES_MAX {
        let turn = NEXT.fetch_add(1, Ordering::Relaxed) % u32::from(PORT_MAX - PORT_MIN);
        let port = PORT_MIN + turn as u16;
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if !taken.contains(&port) && bind(addr).is_ok() {
            taken.push(port);
            return Ok(addr);
        }
    }
    Err(io::Error::new(io::ErrorKind::AddrInUse, "no free port found"))
}

/// Binds without listening. If another thread forks meanwhile, its child keeps a copy of the socket
/// until `exec`, and a copy that listened would keep the port from its node.
fn bind(addr: SocketAddr) -> io::Result<OwnedFd> {
    let socket =
        net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &addr)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_check_of_a_port_notices_a_server_and_does_not_keep_one_out() {
        let addr = free(&mut Vec::new()).unwrap();
        let _inherited = bind(addr).unwrap();
        let _server = TcpListener::bind(addr).unwrap();
        assert_eq!(bind(addr).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
