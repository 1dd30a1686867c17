//! The socket options, which no safe wrapper offers yet.
#![allow(unsafe_code)]

use std::os::fd::{AsRawFd as _, BorrowedFd, RawFd};

use libc::{IPPROTO_TCP, TCP_INFO, c_int, socklen_t};

use super::Link;

const TCP_RTO_MIN_US: c_int = 45;
const TCP_DELACK_MAX_US: c_int = 46;

const SHORT_US: c_int = 5_000;
const ABOVE_DEFAULT_ACK_DELAY_US: c_int = 50_000;
/// The kernel rounds up to its ticks, and refuses less than two. This is two of the longest ticks.
const ALWAYS_ACCEPTED_US: c_int = 20_000;

pub(super) fn shorten(socket: BorrowedFd<'_>, link: Link) {
    let timeout_us = match link {
        Link::Peer | Link::ToNode => SHORT_US,
        Link::Client => ABOVE_DEFAULT_ACK_DELAY_US,
    };
    // An operator may have chosen less, with the sysctl `net.ipv4.tcp_rto_min_us`.
    if get(socket, TCP_RTO_MIN_US).is_none_or(|present_us| present_us <= timeout_us) {
        return;
    }
    // Delayed acknowledgements count as round-trip time, and so lengthen the other end's timeout.
    for (option, value_us) in [(TCP_RTO_MIN_US, timeout_us), (TCP_DELACK_MAX_US, SHORT_US)] {
        if !set(socket, option, value_us) {
            set(socket, option, value_us.max(ALWAYS_ACCEPTED_US));
        }
    }
}

/// Returns whether the kernel lets a TCP socket have its own retransmission timeout.
pub fn can_shorten_retransmission_timeout(socket: BorrowedFd<'_>) -> bool {
    get(socket, TCP_RTO_MIN_US).is_some() && set(socket, TCP_RTO_MIN_US, ALWAYS_ACCEPTED_US)
}

pub(super) fn is_retransmitting(socket: RawFd) -> Option<bool> {
    // The first four fields of `struct tcp_info`.
    let mut info = [0_u8; 4];
    let (pointer, mut len) = (info.as_mut_ptr().cast(), info.len() as socklen_t);
    // SAFETY: the kernel writes at most `len` bytes, which is the size of `info`.
    let result = unsafe { libc::getsockopt(socket, IPPROTO_TCP, TCP_INFO, pointer, &raw mut len) };
    (result == 0).then(|| shows_retransmission(info))
}

fn shows_retransmission([_state, congestion_state, retransmissions, probes]: [u8; 4]) -> bool {
    /// The state after a timeout. gVisor reports only this, and leaves both counters at 0.
    const TCP_CA_LOSS: u8 = 4;
    // What this host could not even send, for lack of a route or because of its firewall, is repeated as a probe.
    retransmissions > 0 || probes > 0 || congestion_state == TCP_CA_LOSS
}

fn get(socket: BorrowedFd<'_>, option: c_int) -> Option<c_int> {
    let (mut value, mut len): (c_int, _) = (0, size_of::<c_int>() as socklen_t);
    let (fd, pointer) = (socket.as_raw_fd(), (&raw mut value).cast());
    // SAFETY: the kernel writes at most `len` bytes, which is the size of `value`.
    let result = unsafe { libc::getsockopt(fd, IPPROTO_TCP, option, pointer, &raw mut len) };
    (result == 0).then_some(value)
}

/// Returns whether the kernel has accepted the value.
fn set(socket: BorrowedFd<'_>, option: c_int, value: c_int) -> bool {
    let (pointer, len) = ((&raw const value).cast(), size_of::<c_int>() as socklen_t);
    // SAFETY: the kernel reads `len` bytes, which is the size of `value`.
    unsafe { libc::setsockopt(socket.as_raw_fd(), IPPROTO_TCP, option, pointer, len) == 0 }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsFd as _;
    use std::time::Duration;

    use super::*;

    const ROUNDS: u32 = 12;

    fn retransmissions(socket: &TcpStream) -> u32 {
        /// The position of `tcpi_total_retrans` in `struct tcp_info`, in words.
        const AT: usize = 25;
        let mut info = [0_u32; AT + 1];
        let (fd, mut len) = (socket.as_raw_fd(), size_of_val(&info) as socklen_t);
        let pointer = info.as_mut_ptr().cast();
        // SAFETY: the kernel writes at most `len` bytes, which is the size of `info`.
        let result = unsafe { libc::getsockopt(fd, IPPROTO_TCP, TCP_INFO, pointer, &raw mut len) };
        assert_eq!(result, 0);
        info[AT]
    }

    /// Answers two requests in each round, and then pauses, so that the caller delays its last
    /// acknowledgement. Returns how many answers were sent twice.
    fn repeated_answers(link: Link, caller_is_tuned: bool) -> u32 {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        shorten(listener.as_fd(), link);
        let mut caller = TcpStream::connect(listener.local_addr().expect("bound")).expect("open");
        if caller_is_tuned {
            shorten(caller.as_fd(), link);
        }
        let (mut server, _) = listener.accept().expect("connected");
        for _ in 0..ROUNDS {
            for _ in 0..2 {
                caller.write_all(b"?").and_then(|()| server.read_exact(&mut [0])).expect("open");
                server.write_all(b"!").and_then(|()| caller.read_exact(&mut [0])).expect("open");
            }
            std::thread::sleep(Duration::from_millis(70));
        }
        retransmissions(&server)
    }

    /// A timeout that is too short repeats an answer in every round, a stalled machine only in some.
    #[test]
    fn delayed_acknowledgements_cause_no_retransmissions() {
        for (link, caller_is_tuned) in
            [(Link::Client, false), (Link::Client, true), (Link::Peer, true)]
        {
            let repeated = repeated_answers(link, caller_is_tuned);
            assert!(repeated < ROUNDS / 2, "{link:?}, {caller_is_tuned}: {repeated}");
        }
    }

    #[test]
    fn a_timeout_is_seen_in_linux_and_in_gvisor() {
        let [healthy, linux, unsent, gvisor] =
            [[1, 0, 0, 0], [1, 4, 1, 0], [1, 0, 0, 1], [1, 4, 0, 0]];
        assert!(!shows_retransmission(healthy));
        assert!([linux, unsent, gvisor].into_iter().all(shows_retransmission));
    }

    #[test]
    fn a_shorter_timeout_stays() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        shorten(listener.as_fd(), Link::Peer);
        let shorter = get(listener.as_fd(), TCP_RTO_MIN_US);
        shorten(listener.as_fd(), Link::Client);
        assert_eq!(get(listener.as_fd(), TCP_RTO_MIN_US), shorter);
    }
}
