//! A seeded stress test of a ring whose queues are far too small for its operations.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use futures_util::FutureExt as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const BUFFER_LEN: usize = 20_000;

fn small_ring() -> Option<Ring> {
    Ring::new(2)
        .inspect_err(|error| leasehold_harness::skip::skipped(&format!("no io_uring: {error}")))
        .ok()
}

fn socket_pair() -> (Rc<OwnedFd>, UnixStream) {
    let (ours, theirs) = UnixStream::pair().expect("descriptors are free");
    rustix::net::sockopt::set_socket_send_buffer_size(&ours, 4096).expect("a socket");
    (Rc::new(ours.into()), theirs)
}

/// Carries `pattern`, again and again, from one socket to another.
struct Stream {
    ends: [Rc<OwnedFd>; 2],
    sending: Option<Operation>,
    receiving: Option<Operation>,
    sent: usize,
    received: usize,
}

const PERIOD: usize = 251;

impl Stream {
    fn new() -> Self {
        let (from, to) = socket_pair();
        let ends = [from, Rc::new(to.into())];
        Self { ends, sending: None, receiving: None, sent: 0, received: 0 }
    }

    /// Returns whether a send turned out short.
    fn send(&mut self, ring: &Ring, pattern: &[u8], len: usize) -> bool {
        let bytes = &pattern[self.sent % PERIOD..][..len];
        let start = || ring.start(Kind::Send, &self.ends[0], bytes.to_vec());
        let Some((sent, buffer)) = self.sending.get_or_insert_with(start).now_or_never() else {
            return false;
        };
        self.sending = None;
        if sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return false;
        }
        let sent = sent.expect("the stream is open");
        self.sent += sent;
        sent < buffer.len()
    }

    fn receive(&mut self, ring: &Ring, pattern: &[u8], len: usize) -> usize {
        let start = || ring.start(Kind::Receive, &self.ends[1], Vec::with_capacity(len));
        let Some((len, buffer)) = self.receiving.get_or_insert_with(start).now_or_never() else {
            return 0;
        };
        let len = len.expect("the stream is open");
        assert!(len > 0 && buffer == pattern[self.received % PERIOD..][..len]);
        self.receiving = None;
        self.received += len;
        len
    }
}

#[test]
fn streams_stay_whole_while_others_are_cancelled_and_closed() {
    let pattern: Vec<u8> = (0..BUFFER_LEN + PERIOD).map(|at| (at % PERIOD) as u8).collect();
    for seed in 0..20 {
        println!("seed {seed}");
        let Some(ring) = small_ring() else { return };
        let mut rng = StdRng::seed_from_u64(seed);
        let mut streams: Vec<Stream> = (0..40).map(|_| Stream::new()).collect();
        let (mut closed, mut short_sends, mut received) = (Vec::new(), 0, 0);
        for _ in 0..10_000 {
            let stream = &mut streams[rng.random_range(0..40)];
            let len = rng.random_range(1..=BUFFER_LEN);
            match rng.random_range(0..100) {
                0..2 => ring.turn(Duration::ZERO, &mut Vec::new()),
                2..5 => {
                    closed.extend(stream.ends.iter().map(Rc::downgrade));
                    *stream = Stream::new();
                }
                5..50 => short_sends += u32::from(stream.send(&ring, &pattern, len)),
                _ => received += stream.receive(&ring, &pattern, len),
            }
        }
        assert!(short_sends > 0 && received > 1 << 20, "{short_sends}, {received}");
        for _ in 0..10 {
            ring.turn(Duration::from_millis(1), &mut Vec::new());
        }
        assert!(closed.iter().all(|fd| fd.strong_count() == 0), "a socket stayed open");
        drop(ring);
        assert!(streams.iter().flat_map(|stream| &stream.ends).all(|fd| Rc::strong_count(fd) == 1));
    }
}

#[test]
fn one_turn_reaps_more_completions_than_the_queue_holds() {
    let Some(ring) = small_ring() else { return };
    let mut pairs: Vec<_> = (0..100).map(|_| socket_pair()).collect();
    let receive = |(ours, _): &(_, _)| ring.start(Kind::Receive, ours, Vec::with_capacity(1));
    let receives: Vec<_> = pairs.iter().map(receive).collect();
    ring.turn(Duration::ZERO, &mut Vec::new());
    for (_, theirs) in &mut pairs {
        theirs.write_all(b"x").unwrap();
    }
    ring.turn(Duration::ZERO, &mut Vec::new());
    for receive in receives {
        assert_eq!(receive.now_or_never().expect("it is complete").1, b"x");
    }
}

/// The allocator gives a freed block to the next request of its size.
#[test]
fn a_cancelled_receive_writes_into_no_freed_buffer() {
    for ring_ends in [false, true] {
        let Some(ring) = small_ring() else { return };
        let (ours, mut theirs) = socket_pair();
        let receive = ring.start(Kind::Receive, &ours, Vec::with_capacity(500));
        ring.turn(Duration::ZERO, &mut Vec::new());
        drop(receive);
        let ring = (!ring_ends).then_some(ring);
        let canary = vec![7_u8; 500];
        theirs.write_all(&[9; 500]).unwrap();
        drop((ring, ours));
        assert!(!matches!(theirs.read(&mut [0]), Ok(1)), "the socket is closed");
        assert_eq!(std::hint::black_box(canary), [7; 500]);
    }
}

#[test]
fn a_signal_ends_a_wait_and_no_operation() {
    extern "C" fn ignore(_: libc::c_int) {}
    let Some(ring) = small_ring() else { return };
    let (ours, mut theirs) = socket_pair();
    let receive = ring.start(Kind::Receive, &ours, Vec::with_capacity(1));
    ring.turn(Duration::ZERO, &mut Vec::new());
    // SAFETY: the handler does nothing, and no other test uses this signal.
    let waiter = unsafe {
        libc::signal(libc::SIGURG, ignore as *const () as libc::sighandler_t);
        libc::pthread_self()
    };
    let (stop, stopped) = crossbeam_channel::bounded(1);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while stopped.recv_timeout(Duration::from_millis(5)).is_err() {
                // SAFETY: the waiting thread outlives this scope.
                unsafe { libc::pthread_kill(waiter, libc::SIGURG) };
            }
        });
        ring.turn(Duration::from_hours(1), &mut Vec::new());
        stop.send(()).unwrap();
    });
    theirs.write_all(b"x").unwrap();
    ring.turn(Duration::from_hours(1), &mut Vec::new());
    assert_eq!(receive.now_or_never().expect("it is complete").1, b"x");
}
