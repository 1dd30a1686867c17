//! The ports of a `dev` cluster: those that were asked for, or free ones.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use socket2::{Domain, Socket, Type};

use super::super::random;

/// Where free ports are looked for. Linux takes the ports of outgoing connections from a higher
/// range, so no connection can take one before its node listens.
const SEARCHED: Range<u16> = 10_000..20_000;
/// Ports are claimed in blocks of this size, which is enough for five nodes.
const BLOCK: u16 = 16;

/// Consecutive loopback ports on which nothing listened.
#[derive(Debug)]
pub(super) struct Ports {
    pub(super) numbers: Vec<u16>,
    /// A port looks free until its node listens, and again after the node was killed. This socket's
    /// name keeps other clusters away from the block; the kernel frees it when the process ends.
    _claim: Option<UnixDatagram>,
}

impl Ports {
    /// Returns `count` ports from `first` on, or any that are free if `first` is 0.
    pub(super) fn choose(first: u16, count: u16) -> Result<Self, String> {
        if first == 0 {
            return Self::search(u16::from_le_bytes(random()), count)
                .ok_or_else(|| format!("--port 0: found no {count} free ports"));
        }
        let last = first.checked_add(count - 1);
        let last = last.ok_or_else(|| format!("--port {first}: {count} ports do not fit"))?;
        // Otherwise the other program, if it is a cluster too, would be taken for this one.
        if let Some(port) = (first..=last).find(|port| !is_free(*port)) {
            return Err(format!("port {port} is in use; give another --port, or 0 for free ones"));
        }
        Ok(Self { numbers: (first..=last).collect(), _claim: None })
    }

    /// Tries every block once, beginning with one that `seed` selects.
    fn search(seed: u16, count: u16) -> Option<Self> {
        assert!(count <= BLOCK, "a cluster fits into one block");
        let blocks = (SEARCHED.end - SEARCHED.start) / BLOCK;
        (0..blocks)
            .map(|turn| SEARCHED.start + (seed % blocks + turn) % blocks * BLOCK)
            .find_map(|first| Self::claim(first, count))
    }

    fn claim(first: u16, count: u16) -> Option<Self> {
        let name = SocketAddr::from_abstract_name(format!("leaseholdd-dev-{first}"));
        let claim = match name.and_then(|name| UnixDatagram::bind_addr(&name)) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => return None,
            // If a sandbox forbids such sockets, the cluster runs without a claim.
            claim => claim.ok(),
        };
        let numbers: Vec<u16> = (first..first + count).collect();
        numbers.iter().all(|port| is_free(*port)).then_some(Self { numbers, _claim: claim })
    }
}

/// Binds as a node does, but does not listen, so the check itself keeps no node from its port.
fn is_free(port: u16) -> bool {
    let bind = |socket: Socket| {
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddrV4::new(Ipv4Addr::LOCALHOST, port).into())
    };
    Socket::new(Domain::IPV4, Type::STREAM, None).and_then(bind).is_ok()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn two_clusters_get_different_ports_before_either_listens() {
        let first = Ports::search(7, 15).unwrap();
        let second = Ports::search(7, 15).unwrap();
        assert!(first.numbers.iter().all(|port| !second.numbers.contains(port)), "{second:?}");
    }

    #[test]
    fn a_block_in_which_a_program_listens_is_passed_over() {
        let taken = leasehold_harness::ports::free(&mut Vec::new()).unwrap();
        let _program = TcpListener::bind(taken).unwrap();
        assert!(Ports::claim(taken.port() - 4, 9).is_none());
    }

    #[test]
    fn free_ports_are_consecutive_and_never_those_of_other_tests() {
        for seed in [0, 624, 625, u16::MAX] {
            let numbers = Ports::search(seed, 15).unwrap().numbers;
            assert_eq!(numbers, (numbers[0]..numbers[0] + 15).collect::<Vec<_>>());
            assert!(numbers.iter().all(|port| SEARCHED.contains(port)), "{numbers:?}");
        }
        const { assert!(SEARCHED.end <= leasehold_harness::ports::PORT_MIN) };
    }

    #[test]
    fn given_ports_must_be_free_and_fit() {
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = other.local_addr().unwrap().port();
        let error = Ports::choose(port, 3).unwrap_err();
        assert!(error.contains(&format!("port {port} is in use")), "{error}");
        assert_eq!(Ports::choose(65_528, 9).unwrap_err(), "--port 65528: 9 ports do not fit");
        let free = Ports::search(0, 9).unwrap();
        assert_eq!(Ports::choose(free.numbers[0], 9).unwrap().numbers, free.numbers);
    }
}
