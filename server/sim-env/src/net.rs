//! The simulated network: byte streams between domains, with delay, cuts and crashes.
//!
//! A link is one direction between two domains. As with TCP, data sent into a **cut** link is not
//! lost but arrives after the link heals. A **break** resets the streams. Data in transit is then
//! lost, or, if it is **held**, reaches the accepting side much later, when the other side has long
//! switched to another stream. A **clogged** link transmits only few bytes per second, or only small
//! packets. A **barred** link keeps its streams, but drops attempts at new ones. Killing a
//! domain resets its streams, as the kernel of a dying process does; after `power_off` its peers
//! receive nothing until it is back.
//!
//! Every delay and every split is drawn from the world's seed. Everything is bounded: a direction
//! of a stream holds `BUFFER_BYTES_MAX`, a listener `BACKLOG_MAX` streams.

mod stream;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use openraft_rt::MpscReceiver;

use crate::rt::{DomainId, SimWorld, Sleep};
use leasehold_env::Net;
use leasehold_env::channels::{Notify, Receiver, Sender, channel};
use stream::{End, Stream};
pub use stream::{SimReader, SimWriter};

/// Maximum number of bytes in transit in one direction of a stream; a writer waits for room.
pub const BUFFER_BYTES_MAX: usize = 256 << 10;

/// Maximum number of streams that wait to be accepted at one listener; further ones are refused.
pub const BACKLOG_MAX: usize = 128;

/// The largest write that passes a link which drops large packets.
const PACKET_LEN_MAX: usize = 1_400;

/// Default behaviour of every link.
#[derive(Clone, Copy, Debug)]
pub struct SimNetConfig {
    /// Minimum time from send to arrival.
    pub delay_min: Duration,
    /// Maximum time from send to arrival.
    pub delay_max: Duration,
    /// Number of writes out of 1000 that arrive in two parts.
    pub split_permille: u64,
}

impl Default for SimNetConfig {
    fn default() -> Self {
        Self {
            delay_min: Duration::from_micros(50),
            delay_max: Duration::from_micros(300),
            split_permille: 50,
        }
    }
}

/// The network.
#[derive(Clone)]
pub struct SimNet {
    inner: Rc<Inner>,
}

struct Inner {
    config: SimNetConfig,
    world: SimWorld,
    state: RefCell<State>,
    /// Notifies changes of links and hosts.
    changed: Notify,
}

#[derive(Default)]
struct State {
    cuts: BTreeSet<(DomainId, DomainId)>,
    delays: BTreeMap<(DomainId, DomainId), (Duration, Duration)>,
    clogs: BTreeMap<(DomainId, DomainId), Clog>,
    /// For all links of a sender that have no clog of their own.
    uplinks: BTreeMap<DomainId, Clog>,
    bars: BTreeSet<(DomainId, DomainId)>,
    refusing: BTreeSet<DomainId>,
    off: BTreeSet<DomainId>,
    listeners: BTreeMap<String, Listening>,
    streams: Vec<Weak<Stream>>,
    traffic: Traffic,
}

/// What all machines have sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Number of writes to a stream. Each would be a system call.
    pub writes: u64,
    /// Their total length.
    pub bytes: u64,
}

/// What holds data up in a link.
enum Clog {
    /// All streams share one queue, which has transmitted everything sent so far at `free_ns`.
    Shared { bytes_per_second: u64, free_ns: u64 },
    /// Each stream has its own queue, as with fair queueing.
    EachStream { bytes_per_second: u64 },
    /// A write of more than `PACKET_LEN_MAX` does not arrive, nor anything after it in its stream.
    LargePackets,
}

/// A listener's address. It stays assigned to its machine when there is no listener any more.
struct Listening {
    domain: DomainId,
    incoming: Option<Sender<End>>,
}

impl fmt::Debug for SimNet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimNet").finish_non_exhaustive()
    }
}

impl SimNet {
    /// Creates a network without hosts.
    pub fn new(world: &SimWorld, config: SimNetConfig) -> Self {
        assert!(config.delay_min <= config.delay_max, "a delay's range is in order");
        let state = RefCell::new(State::default());
        let world = world.clone();
        Self { inner: Rc::new(Inner { config, world, state, changed: Notify::new() }) }
    }

    /// Returns the network as `domain` sees it.
    pub fn host(&self, domain: DomainId) -> SimHost {
        SimHost { net: self.clone(), domain }
    }

    /// Stops all data from `from` to `to`.
    pub fn cut(&self, from: DomainId, to: DomainId) {
        self.inner.state.borrow_mut().cuts.insert((from, to));
        self.tell();
    }

    /// Cuts both directions of every link between the two groups.
    pub fn partition(&self, one: &[DomainId], other: &[DomainId]) {
        for &a in one {
            for &b in other {
                self.cut(a, b);
                self.cut(b, a);
            }
        }
    }

    /// Restores the link from `from` to `to`. Delayed data arrives after a usual delay.
    pub fn heal(&self, from: DomainId, to: DomainId) {
        if self.inner.state.borrow_mut().cuts.remove(&(from, to)) {
            for stream in self.streams() {
                stream.link_healed(from, to);
            }
            self.tell();
        }
    }

    /// Heals every cut link.
    pub fn heal_all(&self) {
        let cuts: Vec<_> = self.inner.state.borrow().cuts.iter().copied().collect();
        for (from, to) in cuts {
            self.heal(from, to);
        }
    }

    /// Whether data from `from` to `to` is stopped.
    pub fn is_cut(&self, from: DomainId, to: DomainId) -> bool {
        let state = self.inner.state.borrow();
        state.cuts.contains(&(from, to)) || state.off.contains(&from) || state.off.contains(&to)
    }

    /// Sets the delay of one link.
    pub fn set_delay(&self, from: DomainId, to: DomainId, min: Duration, max: Duration) {
        assert!(min <= max, "a delay's range is in order");
        self.inner.state.borrow_mut().delays.insert((from, to), (min, max));
    }

    /// Resets the delay of one link to the configured one.
    pub fn reset_delay(&self, from: DomainId, to: DomainId) {
        self.inner.state.borrow_mut().delays.remove(&(from, to));
    }

    /// Resets the delays of all links to the configured ones.
    pub fn reset_delays(&self) {
        self.inner.state.borrow_mut().delays.clear();
    }

    /// Limits the link to this number of bytes per second.
    pub fn clog(&self, from: DomainId, to: DomainId, bytes_per_second: u64) {
        assert!(bytes_per_second > 0, "a link that passes nothing is cut");
        let clog = Clog::Shared { bytes_per_second, free_ns: 0 };
        self.inner.state.borrow_mut().clogs.insert((from, to), clog);
    }

    /// Limits all links from `from` together to this number of bytes per second, for good.
    pub fn narrow_uplink(&self, from: DomainId, bytes_per_second: u64) {
        assert!(bytes_per_second > 0, "a link that passes nothing is cut");
        let clog = Clog::Shared { bytes_per_second, free_ns: 0 };
        self.inner.state.borrow_mut().uplinks.insert(from, clog);
    }

    /// Limits each stream of the link to this number of bytes per second.
    pub fn clog_each_stream(&self, from: DomainId, to: DomainId, bytes_per_second: u64) {
        let clog = Clog::EachStream { bytes_per_second };
        self.inner.state.borrow_mut().clogs.insert((from, to), clog);
    }

    /// Stalls each stream of the link at its first large write, until `unclog`.
    pub fn drop_large_packets(&self, from: DomainId, to: DomainId) {
        self.inner.state.borrow_mut().clogs.insert((from, to), Clog::LargePackets);
    }

    /// Drops the attempts of `from` to connect to `to`, or lets them pass again.
    pub fn bar(&self, from: DomainId, to: DomainId, is_barred: bool) {
        if is_barred {
            self.inner.state.borrow_mut().bars.insert((from, to));
        } else {
            self.inner.state.borrow_mut().bars.remove(&(from, to));
            self.tell();
        }
    }

    /// Removes the limit of the link. Delayed data arrives after a usual delay.
    pub fn unclog(&self, from: DomainId, to: DomainId) {
        if self.inner.state.borrow_mut().clogs.remove(&(from, to)).is_some() {
            for stream in self.streams() {
                stream.link_unclogged(from, to);
            }
            self.tell();
        }
    }

    /// Unclogs every link.
    pub fn unclog_all(&self) {
        let clogs: Vec<_> = self.inner.state.borrow().clogs.keys().copied().collect();
        for (from, to) in clogs {
            self.unclog(from, to);
        }
    }

    /// Refuses all new connections to `domain`, or accepts them again.
    pub fn refuse(&self, domain: DomainId, refuse: bool) {
        let mut state = self.inner.state.borrow_mut();
        if refuse {
            state.refusing.insert(domain);
        } else {
            state.refusing.remove(&domain);
        }
    }

    /// Resets every stream between the two domains.
    pub fn break_streams(&self, one: DomainId, other: DomainId) {
        self.of_pair(one, other).iter().for_each(|stream| stream.reset_both());
    }

    /// Resets every stream between the two domains. Data that has not arrived is lost.
    pub fn lose_streams(&self, one: DomainId, other: DomainId) {
        self.of_pair(one, other).iter().for_each(|stream| stream.lose());
    }

    /// Resets every stream between the two domains at the side that connected. What that side sent
    /// before reaches the other side up to `max` later, followed by the reset. Returns how many
    /// streams had data in transit.
    pub fn hold_streams(&self, one: DomainId, other: DomainId, max: Duration) -> usize {
        let max_ns = max.as_nanos() as u64;
        let streams = self.of_pair(one, other);
        let hold = |stream: &&Rc<Stream>| stream.hold(self.world().rng().below(max_ns + 1));
        streams.iter().filter(hold).count()
    }

    fn of_pair(&self, one: DomainId, other: DomainId) -> Vec<Rc<Stream>> {
        let mut streams = self.streams();
        streams.retain(|stream| stream.joins(one, other));
        streams
    }

    /// Cuts the machine off without a reset. If its domain is killed next, its peers are not
    /// informed.
    pub fn power_off(&self, domain: DomainId) {
        self.inner.state.borrow_mut().off.insert(domain);
        self.tell();
    }

    /// Reconnects the machine, which answers to streams from before with a reset.
    pub fn power_on(&self, domain: DomainId) {
        if self.inner.state.borrow_mut().off.remove(&domain) {
            for stream in self.streams() {
                stream.host_back(domain);
            }
            self.tell();
        }
    }

    /// Returns what has been sent so far.
    pub fn traffic(&self) -> Traffic {
        self.inner.state.borrow().traffic
    }

    fn count_write(&self, len: usize) {
        let traffic = &mut self.inner.state.borrow_mut().traffic;
        traffic.writes += 1;
        traffic.bytes += len as u64;
    }

    fn streams(&self) -> Vec<Rc<Stream>> {
        let mut state = self.inner.state.borrow_mut();
        state.streams.retain(|stream| stream.strong_count() > 0);
        state.streams.iter().filter_map(Weak::upgrade).collect()
    }

    fn tell(&self) {
        for stream in self.streams() {
            stream.look_again();
        }
        self.inner.changed.notify_all();
    }

    fn world(&self) -> &SimWorld {
        &self.inner.world
    }

    /// Returns the arrival time of something sent now, if the link is neither cut nor clogged.
    fn arrival_ns(&self, from: DomainId, to: DomainId) -> u64 {
        let config = &self.inner.config;
        let state = self.inner.state.borrow();
        let (min, max) =
            state.delays.get(&(from, to)).copied().unwrap_or((config.delay_min, config.delay_max));
        let spread_ns = max.saturating_sub(min).as_nanos() as u64;
        let delay_ns = min.as_nanos() as u64 + self.world().rng().below(spread_ns + 1);
        self.world().now_ns() + delay_ns
    }

    /// Like `arrival_ns`, for `len` bytes, which queue in a clogged link. `last_ns` tells when their
    /// stream's earlier data arrives.
    fn arrival_of_ns(
        &self,
        from: DomainId,
        to: DomainId,
        len: usize,
        last_ns: impl FnOnce() -> u64,
    ) -> u64 {
        /// Longer than any run.
        const NEVER_NS: u64 = 1 << 50;
        let (arrival_ns, now_ns) = (self.arrival_ns(from, to), self.world().now_ns());
        let passing_ns = |bytes_per_second: u64| len as u64 * 1_000_000_000 / bytes_per_second;
        let State { clogs, uplinks, .. } = &mut *self.inner.state.borrow_mut();
        match clogs.get_mut(&(from, to)).or_else(|| uplinks.get_mut(&from)) {
            Some(Clog::Shared { bytes_per_second, free_ns }) => {
                *free_ns = now_ns.max(*free_ns) + passing_ns(*bytes_per_second);
                arrival_ns + (*free_ns - now_ns)
            }
            Some(Clog::EachStream { bytes_per_second }) => {
                arrival_ns.max(last_ns()) + passing_ns(*bytes_per_second)
            }
            Some(Clog::LargePackets) if len > PACKET_LEN_MAX => arrival_ns + NEVER_NS,
            _ => arrival_ns,
        }
    }

    /// Returns where to split a write of `len` bytes, if at all.
    fn split(&self, len: usize) -> Option<usize> {
        let rng = self.world().rng();
        let splits = len > 1 && rng.chance(self.inner.config.split_permille);
        splits.then(|| 1 + rng.below(len as u64 - 1) as usize)
    }

    /// Waits while the links between the two are cut, then for the delay of one message.
    async fn pass(&self, from: DomainId, to: DomainId) {
        loop {
            while self.is_cut(from, to) {
                self.inner.changed.notified().await;
            }
            Sleep::until_true(self.arrival_ns(from, to)).await;
            if !self.is_cut(from, to) {
                return;
            }
        }
    }
}

/// The network interface of one machine. See `SimNet::host`.
#[derive(Clone, Debug)]
pub struct SimHost {
    net: SimNet,
    domain: DomainId,
}

impl SimHost {
    /// Listens on `addr`, which must not have another active listener.
    pub fn listen(&self, addr: &str) -> io::Result<SimListener> {
        let (incoming, accepted) = channel(BACKLOG_MAX);
        let mut state = self.net.inner.state.borrow_mut();
        if state.listeners.get(addr).is_some_and(|listening| listening.incoming.is_some()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let listening = Listening { domain: self.domain, incoming: Some(incoming) };
        state.listeners.insert(addr.to_owned(), listening);
        Ok(SimListener { net: self.net.clone(), addr: addr.to_owned(), accepted })
    }

    /// Returns the machine that listens, or once listened, at `addr`.
    fn resolve(&self, addr: &str) -> Option<DomainId> {
        self.net.inner.state.borrow().listeners.get(addr).map(|listening| listening.domain)
    }

    fn offer(&self, addr: &str, end: End) -> io::Result<()> {
        let state = self.net.inner.state.borrow();
        let listening = state.listeners.get(addr);
        let listening = listening.filter(|listening| !state.refusing.contains(&listening.domain));
        let incoming = listening.and_then(|listening| listening.incoming.clone());
        drop(state);
        let accepted = incoming.is_some_and(|incoming| incoming.try_send(end).is_ok());
        if accepted { Ok(()) } else { Err(io::ErrorKind::ConnectionRefused.into()) }
    }
}

impl Net for SimHost {
    type Reader = SimReader;
    type Writer = SimWriter;

    async fn connect(&self, addr: &str) -> io::Result<(SimReader, SimWriter)> {
        let Some(peer) = self.resolve(addr) else {
            self.net.pass(self.domain, self.domain).await;
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        while self.net.inner.state.borrow().bars.contains(&(self.domain, peer)) {
            self.net.inner.changed.notified().await;
        }
        self.net.pass(self.domain, peer).await;
        let (ours, theirs) = Stream::open(&self.net, self.domain, peer);
        let answer = self.offer(addr, theirs);
        self.net.pass(peer, self.domain).await;
        answer.map(|()| ours.split())
    }
}

/// See `SimHost::listen`. Dropping it frees the address.
#[derive(Debug)]
pub struct SimListener {
    net: SimNet,
    addr: String,
    accepted: Receiver<End>,
}

impl SimListener {
    /// Returns the next stream.
    pub async fn accept(&mut self) -> (SimReader, SimWriter) {
        let end = self.accepted.recv().await;
        end.expect("the network holds the sender").split()
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        let mut state = self.net.inner.state.borrow_mut();
        let listening = state.listeners.get_mut(&self.addr).expect("an address is remembered");
        let gone = listening.incoming.take();
        drop(state);
        drop(gone);
    }
}

#[cfg(test)]
mod tests;
