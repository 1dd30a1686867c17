//! Tests of TCP halves, finishing, timed writes and the accept thread, on loopback.

use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::time::Duration;

use leasehold_dial::Link;
use openraft_rt::AsyncRuntime;

use super::super::inbox::{Inbox, inbox};
use super::super::runtime::OsRt;
use super::*;
use crate::env::{ByteReader, ByteWriter, Net};

/// Returns a listener on loopback that delivers its sockets to the inbox.
fn listening() -> (Acceptor, String, Inbox<OwnedFd>) {
    let listener = Listener::bind("127.0.0.1:0", Link::Peer).expect("a free port");
    let addr = listener.local_addr().expect("bound").to_string();
    let (post, sockets) = inbox(16);
    let deliver = move |fd, _peer| drop(post.try_send(fd));
    (Acceptor::start(listener, "test", deliver), addr, sockets)
}

type Halves = (TcpReader, TcpWriter);

async fn joined(addr: &str, sockets: &mut Inbox<OwnedFd>) -> (Halves, Halves) {
    let ours = TcpNet.connect(addr).await.expect("listening");
    let theirs = sockets.recv().await.expect("accepted");
    (ours, adopt(theirs))
}

async fn read_to_end(reader: &mut TcpReader) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut buf = [0; 1000];
    loop {
        match reader.read(&mut buf).await.expect("no reset") {
            0 => return bytes,
            len => bytes.extend_from_slice(&buf[..len]),
        }
    }
}

#[test]
fn both_halves_work_at_once_and_dropping_them_ends_the_stream() {
    let (_acceptor, addr, mut sockets) = listening();
    OsRt::run(async {
        let ((mut reader_a, mut writer_a), (mut reader_b, mut writer_b)) =
            joined(&addr, &mut sockets).await;
        let sent: Vec<u8> = (0..2_000_000_u32).map(|n| (n % 251) as u8).collect();
        let expected = sent.clone();
        let back = OsRt::spawn(async move {
            // Sends back what it reads while the other side is still sending.
            let mut buf = [0; 8192];
            loop {
                match reader_b.read(&mut buf).await.expect("open") {
                    0 => return,
                    len => writer_b.write_all(&buf[..len]).await.expect("open"),
                }
            }
        });
        let writing = OsRt::spawn(async move {
            writer_a.write_all(&sent).await.expect("open");
            writer_a
        });
        let mut received = vec![0; expected.len()];
        let mut len = 0;
        while len < received.len() {
            len += reader_a.read(&mut received[len..]).await.expect("open");
        }
        assert_eq!(received, expected);
        drop(writing.await.expect("ran"));
        drop(reader_a);
        back.await.expect("saw the end");
    });
}

#[test]
fn a_refused_connect_says_so() {
    let (acceptor, addr, mut sockets) = listening();
    OsRt::run(async {
        joined(&addr, &mut sockets).await;
        acceptor.stop();
        let refused = TcpNet.connect(&addr).await.expect_err("nobody listens");
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        assert!(TcpNet.connect("no port").await.is_err());
    });
}

#[test]
fn a_second_listener_on_the_port_is_refused_and_a_restart_is_not() {
    let (acceptor, addr, mut sockets) = listening();
    let again = Listener::bind(&addr, Link::Peer).expect_err("in use");
    assert!(matches!(again, ListenError::InUse { .. }), "{again}");
    assert!(again.to_string().contains(&addr));
    OsRt::run(async {
        // Closed by this side first, which leaves the port in TIME_WAIT.
        let (ours, theirs) = joined(&addr, &mut sockets).await;
        drop(theirs);
        drop(ours);
    });
    acceptor.stop();
    Listener::bind(&addr, Link::Peer).expect("free at once");
    assert!(matches!(Listener::bind("nonsense", Link::Peer), Err(ListenError::Unresolved { .. })));
}

#[test]
fn a_peer_that_does_not_read_times_the_writer_out() {
    let (_acceptor, addr, mut sockets) = listening();
    OsRt::run(async {
        let ((_reader, mut writer), _theirs) = joined(&addr, &mut sockets).await;
        let flood = vec![0; 64 << 20];
        let limit = Duration::from_millis(50);
        assert!(OsRt::timeout(limit, writer.write_all(&flood)).await.is_err(), "nobody reads");
    });
}

#[test]
fn a_finished_connection_delivers_its_last_words() {
    let (_acceptor, addr, mut sockets) = listening();
    OsRt::run(async {
        let ((mut reader, mut writer), (reader_b, mut writer_b)) =
            joined(&addr, &mut sockets).await;
        writer.write_all(&[7; 10_000]).await.expect("open");
        // More than the peer's window accepts before it reads, so some of it is still unsent.
        let last_words = vec![9; 500_000];
        writer_b.write_all(&last_words).await.expect("the kernel's buffers take it");
        // Dropping the halves instead would reset the stream, because 10,000 bytes are unread.
        let finishing = OsRt::spawn(TcpNet::finish(reader_b, writer_b, Duration::from_secs(10)));
        // Time for such a reset to arrive before anything is read.
        OsRt::sleep(Duration::from_millis(20)).await;
        assert!(read_to_end(&mut reader).await == last_words);
        drop((reader, writer));
        finishing.await.expect("ended by the peer's end");
    });
}

#[test]
fn stopping_ends_an_accept_that_waits() {
    let (acceptor, addr, mut sockets) = listening();
    let counters = acceptor.counters();
    OsRt::run(async {
        let _pair = joined(&addr, &mut sockets).await;
    });
    acceptor.stop();
    assert_eq!(counters.accepted.load(std::sync::atomic::Ordering::Relaxed), 1);
    OsRt::run(async { assert!(sockets.recv().await.is_none()) });
}

#[test]
fn cancelled_reads_of_any_length_lose_nothing() {
    use futures_util::FutureExt as _;
    use rand::{RngExt as _, SeedableRng as _};

    let (_acceptor, addr, mut sockets) = listening();
    let mut rng = rand::rngs::StdRng::seed_from_u64(1);
    OsRt::run(async {
        let ((_, mut writer), (mut reader, _)) = joined(&addr, &mut sockets).await;
        let lengths = [1, 100, 1_023, 1_024, 1_025, 4_096, 4_097, 10_000];
        for round in 0..300 {
            let sent: Vec<u8> = (0..lengths[round % 8]).map(|_| rng.random()).collect();
            assert!(reader.read(&mut [0]).now_or_never().is_none());
            writer.write_all(&sent).await.expect("open");
            let mut received = Vec::new();
            while received.len() < sent.len() {
                let mut buf = vec![0; lengths[rng.random_range(0..8)]];
                let len = reader.read(&mut buf).await.expect("open");
                received.extend_from_slice(&buf[..len]);
            }
            assert!(received == sent, "round {round}");
        }
    });
}

/// Returns the number of kernel threads that work for the calling thread's rings.
fn ring_workers() -> usize {
    let name = format!("iou-wrk-{}\n", rustix::thread::gettid().as_raw_pid());
    let threads = std::fs::read_dir("/proc/self/task").expect("Linux has it").flatten();
    let names = threads.flat_map(|thread| std::fs::read_to_string(thread.path().join("comm")));
    names.filter(|comm| *comm == name).count()
}

#[test]
fn writes_to_half_closed_slow_readers_occupy_no_threads() {
    use std::net::{Shutdown, TcpStream};

    const SENT_LEN: usize = 1 << 20;
    let (_acceptor, addr, mut sockets) = listening();
    OsRt::run(async {
        let mut connections = Vec::new();
        // Short writes go through the ring, and long ones do not.
        for write_len in [1 << 10, 1 << 16].repeat(4) {
            let client = TcpStream::connect(&addr).expect("listening");
            client.shutdown(Shutdown::Write).expect("connected");
            let socket = sockets.recv().await.expect("accepted");
            rustix::net::sockopt::set_socket_send_buffer_size(&socket, 1 << 16).expect("a socket");
            let (_, mut writer) = adopt(socket);
            let writing = OsRt::spawn(async move {
                for bytes in vec![7; SENT_LEN].chunks(write_len) {
                    writer.write_all(bytes).await.expect("open");
                }
            });
            connections.push((client, writing));
        }
        let mut sent = 0;
        while std::mem::replace(&mut sent, traffic().1) != sent || sent == 0 {
            OsRt::sleep(Duration::from_millis(100)).await;
        }
        assert!(sent < 8 * SENT_LEN as u64 / 2, "the writers have stalled");
        assert_eq!(ring_workers(), 0);
        for (client, writing) in connections {
            let (mut reader, _) = adopt(client.into());
            assert!(read_to_end(&mut reader).await == vec![7; SENT_LEN]);
            writing.await.expect("ran");
        }
    });
}
