//! A relay between a real client and a real server that can impair the network between them: slow,
//! silent, one-way, or broken in the middle of a frame.
//!
//! It forwards bytes and does not know frames. Each connection has two directions, each with its
//! own rule, which may change at any time. Invariants: forwarded bytes are in order and unchanged;
//! each direction holds back a bounded number of bytes and then stops reading; one thread serves
//! all connections of a proxy and ends with it.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::now_ns;

/// Size of the read buffer, in bytes.
const READ_LEN: usize = 16 * 1024;
/// Maximum number of bytes that one direction of a connection holds back.
const HELD_LEN_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of connection times that are recorded.
const CONNECTS_MAX: usize = 1_000_000;

/// What happens to the bytes of one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Way {
    /// Forwarded at once.
    #[default]
    Open,
    /// Forwarded after this delay.
    Delay(Duration),
    /// Forwarded one byte at a time, with this pause between them.
    Trickle(Duration),
    /// Held back until the rule changes: a cut cable, as TCP sees it.
    Hold,
    /// Discarded, as is everything after them on the same connection.
    Drop,
    /// Forwarded until a random number of bytes, at most this many, has passed; then both sides of
    /// the connection are reset.
    CutWithin(u64),
}

/// The rules of a proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Resets new connections at once.
    pub refuse: bool,
    /// Rule for the direction from the client to the server.
    pub to_server: Way,
    /// Rule for the direction from the server to the client.
    pub to_client: Way,
}

impl Rules {
    /// Forwards nothing in either direction; connections stay open, and new ones are accepted.
    pub const SILENT: Self = Self { refuse: false, to_server: Way::Hold, to_client: Way::Hold };
    /// Resets new connections at once.
    pub const REFUSE: Self = Self { refuse: true, to_server: Way::Open, to_client: Way::Open };
}

#[derive(Clone, Copy, Debug, Default)]
struct Orders {
    rules: Rules,
    /// Incremented to reset all connections.
    resets: u64,
    records: bool,
    stop: bool,
}

/// The bytes that one connection has carried.
#[derive(Clone, Debug, Default)]
pub struct Recording {
    /// What the client has sent.
    pub to_server: Vec<u8>,
    /// What the server has sent.
    pub to_client: Vec<u8>,
}

#[derive(Debug, Default)]
struct Counts {
    connects: Mutex<Vec<u64>>,
    cuts: AtomicU64,
    open: AtomicU64,
    recordings: Mutex<Vec<Arc<Mutex<Recording>>>>,
}

/// A running proxy. Dropping it resets its connections.
#[derive(Debug)]
pub struct Proxy {
    addr: SocketAddr,
    orders: watch::Sender<Orders>,
    counts: Arc<Counts>,
    thread: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Listens on its own port and relays to `server`, which need not be running yet.
    pub fn start(server: SocketAddr) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let addr = listener.local_addr()?;
        let (orders, heard) = watch::channel(Orders::default());
        let counts = Arc::new(Counts::default());
        let shared = Arc::clone(&counts);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::spawn(move || {
            runtime.block_on(async move {
                let listener = TcpListener::from_std(listener).expect("it is not blocking");
                accept(listener, server, heard, shared).await;
            });
        });
        Ok(Self { addr, orders, counts, thread: Some(thread) })
    }

    /// Returns the address for clients.
    pub const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Sets the rules, also for connections that are open.
    pub fn set(&self, rules: Rules) {
        self.orders.send_modify(|orders| orders.rules = rules);
    }

    /// Returns the current rules.
    pub fn rules(&self) -> Rules {
        self.orders.borrow().rules
    }

    /// Resets every open connection and discards what was held back.
    pub fn reset_all(&self) {
        self.orders.send_modify(|orders| orders.resets += 1);
    }

    /// Records the connections that are made from now on, without a limit.
    pub fn record(&self) {
        self.orders.send_modify(|orders| orders.records = true);
    }

    /// Returns what the recorded connections have carried so far.
    pub fn recordings(&self) -> Vec<Recording> {
        lock(&self.counts.recordings).iter().map(|recording| lock(recording).clone()).collect()
    }

    /// Returns when clients connected, in nanoseconds of the harness's clock.
    pub fn connects_ns(&self) -> Vec<u64> {
        lock(&self.counts.connects).clone()
    }

    /// Returns the number of connections that were cut by the rule `CutWithin`.
    pub fn cuts(&self) -> u64 {
        self.counts.cuts.load(Ordering::Relaxed)
    }

    /// Returns the number of open connections.
    pub fn open(&self) -> u64 {
        self.counts.open.load(Ordering::Relaxed)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.orders.send_modify(|orders| orders.stop = true);
        if let Some(thread) = self.thread.take() {
            let ended = thread.join();
            assert!(ended.is_ok() || std::thread::panicking(), "a proxy failed");
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn accept(
    listener: TcpListener,
    server: SocketAddr,
    heard: watch::Receiver<Orders>,
    counts: Arc<Counts>,
) {
    let mut stopped = heard.clone();
    let serve = async {
        loop {
            // A failed accept concerns only that connection, or is temporary.
            let Ok((client, _)) = listener.accept().await else { continue };
            counts.note_connect();
            if heard.borrow().rules.refuse {
                reset(&client);
                continue;
            }
            let (heard, counts) = (heard.clone(), Arc::clone(&counts));
            tokio::spawn(async move { counts.serve(client, server, heard).await });
        }
    };
    tokio::select! {
        () = serve => {}
        _ = stopped.wait_for(|orders| orders.stop) => {}
    }
}

impl Counts {
    fn note_connect(&self) {
        let mut connects = lock(&self.connects);
        if connects.len() < CONNECTS_MAX {
            connects.push(now_ns());
        }
    }

    async fn serve(&self, mut client: TcpStream, to: SocketAddr, heard: watch::Receiver<Orders>) {
        // Read before the server can see the connection, so that no later reset is missed.
        let resets = heard.borrow().resets;
        let Ok(mut server) = TcpStream::connect(to).await else { return reset(&client) };
        self.open.fetch_add(1, Ordering::Relaxed);
        let mut reset_all = heard.clone();
        let recording = heard.borrow().records.then(Arc::<Mutex<Recording>>::default);
        lock(&self.recordings).extend(recording.clone());
        let record = |side: fn(&mut Recording) -> &mut Vec<u8>, bytes: &[u8]| {
            if let Some(recording) = &recording {
                side(&mut lock(recording)).extend_from_slice(bytes);
            }
        };
        let ended = {
            let _ = (client.set_nodelay(true), server.set_nodelay(true));
            let (client_in, client_out) = client.split();
            let (server_in, server_out) = server.split();
            let up = Pump::new(heard.clone(), |rules| rules.to_server);
            let down = Pump::new(heard, |rules| rules.to_client);
            tokio::select! {
                ended = async { tokio::try_join!(
                    up.run(client_in, server_out, |bytes| record(|it| &mut it.to_server, bytes)),
                    down.run(server_in, client_out, |bytes| record(|it| &mut it.to_client, bytes)),
                ) } => ended.map(|_| ()),
                _ = reset_all.wait_for(|orders| orders.stop || orders.resets != resets) => {
                    Err(End::Broken)
                }
            }
        };
        self.open.fetch_sub(1, Ordering::Relaxed);
        if let Err(end) = ended {
            self.cuts.fetch_add(u64::from(end == End::Cut), Ordering::Relaxed);
            reset(&client);
            reset(&server);
        }
    }
}

/// Makes the socket send a reset (RST) instead of an orderly end (FIN) when it is closed.
fn reset(stream: &TcpStream) {
    // An error means that the connection has already ended.
    let _ = rustix::net::sockopt::set_socket_linger(stream, Some(Duration::ZERO));
}

/// Why a connection was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Cut,
    Broken,
}

/// One direction of one connection.
struct Pump {
    heard: watch::Receiver<Orders>,
    way: fn(&Rules) -> Way,
    held: VecDeque<(Instant, Vec<u8>)>,
    held_len: usize,
    /// Number of bytes that may still pass before the cut; set when `CutWithin` first applies.
    cut_in: Option<u64>,
    dropping: bool,
}

impl Pump {
    fn new(heard: watch::Receiver<Orders>, way: fn(&Rules) -> Way) -> Self {
        let held = VecDeque::new();
        Self { heard, way, held, held_len: 0, cut_in: None, dropping: false }
    }

    fn rule(&self) -> Way {
        (self.way)(&self.heard.borrow().rules)
    }

    async fn run(
        mut self,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
        on_read: impl Fn(&[u8]),
    ) -> Result<(), End> {
        let mut buffer = vec![0; READ_LEN];
        let mut ended = false;
        loop {
            let room = !ended && self.held_len < HELD_LEN_MAX;
            let due = self.due();
            if ended && self.held.is_empty() {
                // Only this direction has ended; the other one continues.
                return to.shutdown().await.or(Ok(()));
            }
            tokio::select! {
                biased;
                changed = self.heard.changed() => {
                    changed.map_err(|_| End::Broken)?;
                }
                () = until(due) => {
                    if let Some(bytes) = self.next_bytes() {
                        self.forward(&mut to, bytes).await?;
                    }
                }
                // Bytes that were read before a connection broke are still forwarded.
                len = from.read(&mut buffer), if room => match len {
                    Ok(0) | Err(_) => ended = true,
                    Ok(len) => {
                        self.take(buffer[..len].to_vec());
                        on_read(&buffer[..len]);
                    }
                },
            }
        }
    }

    /// Returns when the oldest held bytes may be forwarded; `None` if there are none or the rule
    /// holds them back.
    fn due(&self) -> Option<Instant> {
        let (read_at, _) = self.held.front()?;
        match self.rule() {
            Way::Hold => None,
            Way::Delay(delay) | Way::Trickle(delay) => Some(*read_at + delay),
            Way::Open | Way::Drop | Way::CutWithin(_) => Some(*read_at),
        }
    }

    fn next_bytes(&mut self) -> Option<Vec<u8>> {
        let (_, mut bytes) = self.held.pop_front()?;
        if matches!(self.rule(), Way::Trickle(_)) {
            if bytes.len() > 1 {
                self.held.push_front((Instant::now(), bytes.split_off(1)));
            } else if let Some((since, _)) = self.held.front_mut() {
                *since = Instant::now();
            }
        }
        self.held_len -= bytes.len();
        Some(bytes)
    }

    fn take(&mut self, bytes: Vec<u8>) {
        self.dropping |= self.rule() == Way::Drop;
        if !self.dropping {
            self.held_len += bytes.len();
            self.held.push_back((Instant::now(), bytes));
        }
    }

    async fn forward(&mut self, to: &mut WriteHalf<'_>, mut bytes: Vec<u8>) -> Result<(), End> {
        if let Way::CutWithin(most) = self.rule() {
            let mut rng = SmallRng::from_seed(crate::random::bytes());
            let left = self.cut_in.get_or_insert_with(|| rng.random_range(0..=most));
            if (bytes.len() as u64) > *left {
                bytes.truncate(*left as usize);
                let _ = to.write_all(&bytes).await;
                // Give the partial data time to leave before the reset discards it.
                tokio::time::sleep(Duration::from_millis(1)).await;
                return Err(End::Cut);
            }
            *left -= bytes.len() as u64;
        }
        to.write_all(&bytes).await.map_err(|_| End::Broken)
    }
}

async fn until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener as Listener, TcpStream as Stream};

    use super::*;

    const SOON: Duration = Duration::from_millis(50);
    const LIMIT: Duration = Duration::from_secs(10);

    struct Pair {
        proxy: Proxy,
        listener: Listener,
    }

    impl Pair {
        fn new() -> Self {
            let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).expect("loopback works");
            let addr = listener.local_addr().expect("loopback works");
            Self { proxy: Proxy::start(addr).expect("a proxy"), listener }
        }

        fn connect(&self) -> (Stream, Stream) {
            let client = Stream::connect(self.proxy.addr()).expect("it listens");
            let (server, _) = self.listener.accept().expect("relayed");
            for stream in [&client, &server] {
                stream.set_read_timeout(Some(LIMIT)).expect("a socket");
            }
            (client, server)
        }
    }

    fn read(stream: &mut Stream, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        stream.read_exact(&mut bytes).expect("they come");
        bytes
    }

    fn is_silent(stream: &mut Stream) -> bool {
        stream.set_read_timeout(Some(SOON)).expect("a socket");
        let silent = stream.read(&mut [0]).is_err();
        stream.set_read_timeout(Some(LIMIT)).expect("a socket");
        silent
    }

    #[test]
    fn bytes_pass_both_ways_and_ends_too() {
        let pair = Pair::new();
        let (mut client, mut server) = pair.connect();
        client.write_all(b"there").expect("open");
        assert_eq!(read(&mut server, 5), b"there");
        server.write_all(b"back").expect("open");
        assert_eq!(read(&mut client, 4), b"back");
        drop(client);
        assert_eq!(server.read(&mut [0]).expect("an orderly end"), 0);
        assert_eq!(pair.proxy.connects_ns().len(), 1);
    }

    #[test]
    fn held_bytes_come_later_even_from_a_client_that_has_left() {
        let pair = Pair::new();
        let (mut client, mut server) = pair.connect();
        pair.proxy.set(Rules { to_server: Way::Hold, ..Rules::default() });
        client.write_all(b"late").expect("open");
        assert!(is_silent(&mut server));
        server.write_all(b"x").expect("open");
        assert_eq!(read(&mut client, 1), b"x", "the other way is open");
        drop(client);
        assert!(is_silent(&mut server));
        pair.proxy.set(Rules::default());
        assert_eq!(read(&mut server, 4), b"late");
    }

    #[test]
    fn dropped_bytes_never_come() {
        let pair = Pair::new();
        pair.proxy.record();
        let (mut client, mut server) = pair.connect();
        pair.proxy.set(Rules { to_client: Way::Drop, ..Rules::default() });
        server.write_all(b"gone").expect("open");
        let has_read = |recording: &Recording| recording.to_client == b"gone";
        crate::bare::until("the proxy has read it", || {
            pair.proxy.recordings().iter().any(has_read)
        });
        assert!(is_silent(&mut client));
        pair.proxy.set(Rules::default());
        server.write_all(b"gone too").expect("open");
        assert!(is_silent(&mut client));
    }

    #[test]
    fn a_cut_is_a_reset_within_the_bound() {
        let pair = Pair::new();
        pair.proxy.set(Rules { to_server: Way::CutWithin(100), ..Rules::default() });
        let (mut client, mut server) = pair.connect();
        client.write_all(&[7; 101]).expect("open");
        let mut seen = Vec::new();
        let ended = server.read_to_end(&mut seen);
        assert_eq!(ended.expect_err("a reset").kind(), io::ErrorKind::ConnectionReset);
        assert!(seen.len() <= 100, "{}", seen.len());
        assert_eq!(pair.proxy.cuts(), 1);
        assert!(client.read(&mut [0]).is_err(), "the client hears of it too");
    }

    #[test]
    fn a_refusal_and_a_reset_end_connections() {
        let pair = Pair::new();
        let (mut client, _server) = pair.connect();
        pair.proxy.set(Rules::REFUSE);
        pair.proxy.reset_all();
        let ended = client.read(&mut [0]).expect_err("it is reset");
        assert_eq!(ended.kind(), io::ErrorKind::ConnectionReset);
        let refused = Stream::connect(pair.proxy.addr()).and_then(|mut stream| {
            stream.set_read_timeout(Some(LIMIT))?;
            stream.read(&mut [0])
        });
        assert!(refused.is_err(), "{refused:?}");
    }
}
