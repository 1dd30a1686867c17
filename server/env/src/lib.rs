//! The traits through which Leasehold reaches its environment: `Disk`, `Net` and `Clock`, and the
//! runtime that drives tasks.
//!
//! Production implements them with Linux, the simulator with virtual time. On a core,
//! only implementations of these traits open files or sockets, read clocks or draw random numbers.
//! Everything here is single-threaded: a value lives on one core.

pub mod channels;
pub mod instant;
pub mod timeout;

use std::fmt::Debug;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use leasehold_dial::Name;
use openraft_rt::{AsyncRuntime, Select2};

/// The environment of one core.
pub trait Env: Debug + Clone + Copy + Default + Ord + 'static {
    /// Tasks, timers and channels, also for openraft.
    type Rt: AsyncRuntime;
    /// Time.
    type Clock: Clock;
    /// The files of one core's part of the data directory.
    type Disk: Disk;
    /// Byte streams between nodes.
    type Net: Net;

    /// Returns what a node appends to its version in a status, to tell how it runs.
    fn version_suffix() -> &'static str {
        ""
    }

    /// Sleeps for `duration`, and may then wait for another timer of the core, for about 100 ms. For
    /// regular chores, which are not worth waking an idle core.
    fn doze(duration: Duration) -> impl Future<Output = ()> {
        Self::Rt::sleep(duration)
    }

    /// Lets the core send what its other tasks are about to write, where that costs no timer. For work
    /// that no peer waits for.
    fn after_output() -> impl Future<Output = ()> {
        async {}
    }

    /// Does rare work that is too long for a core, and returns its result. In production another thread
    /// does it.
    fn offload<T: Send + 'static>(
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> {
        async move { work() }
    }
}

/// After this many requests or answers of one connection, its task gives way. Each may start a further task,
/// and a renewal that crosses three nodes waits for a turn of every busy connection on each of them.
pub const MESSAGES_PER_TURN: usize = 32;

/// Lets other tasks run, and the core look at its sockets and timers, in the middle of long work.
/// openraft's `yield_now` does not: it sleeps so briefly that the timer is over before it is set.
pub async fn give_way<E: Env>() {
    E::Rt::sleep(Duration::from_micros(100)).await;
}

/// Returns the future's output, or `None` after `limit`. Unlike the runtime's `timeout` it allocates
/// nothing, because the future stays a part of the caller's: use it for small and frequent ones.
pub async fn within<E: Env, T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    match E::Rt::select2(future, async { E::Rt::sleep(limit).await }).await {
        Select2::First(output) => Some(output),
        Select2::Second(()) => None,
    }
}

/// Nanoseconds of a clock that never jumps and includes time in suspend (`CLOCK_BOOTTIME` on
/// Linux). A time service may change its rate by a tenth, so no safety may depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonoTime(pub u64);

impl MonoTime {
    /// Returns the time that is `duration` after this one.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(nanos))
    }

    /// Returns the time from `earlier` to this one; zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Nanoseconds of one core's slow clock, which a time service cannot speed up. It measures what
/// must not end early: leases, lock-delays and the quarantine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlowTime(pub u64);

impl SlowTime {
    /// Returns the time that is `duration` after this one.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(MonoTime(self.0).after(duration).0)
    }

    /// Returns the time from `earlier` to this one; zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        MonoTime(self.0).since(MonoTime(earlier.0))
    }
}

/// Nanoseconds of one core's fast clock, which a time service cannot slow down. It measures what
/// must not be reported too low: the age of a stale read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FastTime(pub u64);

impl FastTime {
    /// Returns the time from `earlier` to this one; zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        MonoTime(self.0).since(MonoTime(earlier.0))
    }
}

/// Clocks. The wall clock is for display and for the least value of the token counters; no
/// decision of a running cluster depends on it.
pub trait Clock: Clone + 'static {
    /// Returns the monotonic time.
    fn now(&self) -> MonoTime;
    /// Returns the time of the slow clock. It costs four times as much as `now`.
    fn slow_now(&self) -> SlowTime;
    /// Returns the time of the fast clock. It costs four times as much as `now`.
    fn fast_now(&self) -> FastTime;
    /// Returns the wall-clock time in Unix milliseconds.
    fn wall_ms(&self) -> u64;
}

/// Files in one directory. Names are plain file names. After the first failed write or sync the
/// caller stops using the disk for good; an implementation never retries a sync.
#[allow(async_fn_in_trait, reason = "one thread per core: no future here is ever Send")]
pub trait Disk: Clone + 'static {
    /// A preallocated file, memory-mapped where that is safe.
    type Segment: Segment;
    /// A file being written, which does not appear under its name until it is published.
    type Draft: Draft;

    /// Returns all file names, sorted; drafts are not included.
    async fn list(&self) -> io::Result<Vec<String>>;
    /// Reads a whole file's durable bytes, bypassing the page cache where the platform can.
    async fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Reads up to `len` bytes of a published file from `offset`; fewer only at its end.
    async fn read_at(&self, name: &str, offset: u64, len: usize) -> io::Result<Vec<u8>>;
    /// Creates a file of `len` zero bytes, which are actually written, in 4 KiB writes. The file is
    /// synced under a temporary name and renamed to `name`, and its directory is synced. All of
    /// this happens off the core's thread.
    async fn create_segment(&self, name: &str, len: u64) -> io::Result<()>;
    /// Like `create_segment`, but a disk may write and sync the zeroes in pieces, so that other syncs
    /// do not wait long. `next_end` gets the length so far, and returns where the next piece ends.
    async fn create_segment_in_pieces(
        &self,
        name: &str,
        len: u64,
        _next_end: impl AsyncFn(u64) -> u64,
    ) -> io::Result<()> {
        self.create_segment(name, len).await
    }
    /// Maps an existing segment for writing, with its pages resident in memory.
    async fn open_segment(&self, name: &str) -> io::Result<Self::Segment>;
    /// Starts a file that `Draft::publish` will name `name`, replacing an existing file of that
    /// name.
    async fn draft(&self, name: &str) -> io::Result<Self::Draft>;
    /// Renames a file and syncs the directory.
    async fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file; the directory is synced before this returns.
    async fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes everything that was ever written to an existing file durable.
    async fn sync_file(&self, name: &str) -> io::Result<()>;
    /// Makes every name in the directory durable.
    async fn sync_dir(&self) -> io::Result<()>;
    /// Returns how many bytes this process has caused the block layer to write; `None` where that
    /// is not counted.
    fn written_bytes(&self) -> Option<u64>;
    /// Returns the length of a page. A sync writes the whole page if any of its bytes was stored.
    fn page_len(&self) -> u64;
}

/// The most syncs of one segment that run at once.
pub const SYNCS_MAX: usize = 4;

/// An open segment. Nothing may be stored into a page that a running sync writes.
pub trait Segment: 'static {
    /// Returns the length in bytes.
    fn len(&self) -> u64;
    /// Returns whether the segment has no bytes.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Copies `bytes` into the segment. Panics if they do not fit.
    fn store(&mut self, offset: u64, bytes: &[u8]);
    /// Makes durable what was stored since the previous sync began (one fdatasync). Poll it before
    /// the next store. It fails if that is lost, even if another sync has reported the same error.
    fn sync(&self) -> impl Future<Output = io::Result<()>> + use<Self>;
    /// Returns how many syncs may run at once.
    fn syncs_max(&self) -> usize;
}

/// A file being written; see `Disk::draft`. Dropping it discards the file.
#[allow(async_fn_in_trait, reason = "one thread per core: no future here is ever Send")]
pub trait Draft: 'static {
    /// Appends `bytes`.
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Syncs the file, renames it to its final name and syncs the directory.
    async fn publish(self) -> io::Result<()>;
}

/// Byte streams between nodes. Addresses are `HOST:PORT`.
#[allow(async_fn_in_trait, reason = "one thread per core: no future here is ever Send")]
pub trait Net: Clone + 'static {
    /// The reading half of a stream.
    type Reader: ByteReader;
    /// The writing half of a stream.
    type Writer: ByteWriter;

    /// Returns the name that `addr` is, if it must be resolved.
    fn name(&self, _addr: &str) -> Option<Name> {
        None
    }

    /// Connects to `addr`, which is not a name. The caller limits the time.
    async fn connect(&self, addr: &str) -> io::Result<(Self::Reader, Self::Writer)>;

    /// Prepares a stream that a peer has opened, for example by a TLS handshake. The caller limits the
    /// time.
    async fn accept(
        &self,
        reader: Self::Reader,
        writer: Self::Writer,
    ) -> io::Result<(Self::Reader, Self::Writer)> {
        Ok((reader, writer))
    }

    /// Closes a stream such that the bytes written last still arrive, even if there is unread
    /// input; takes at most `limit`. The default is for transports where dropping both halves does
    /// that.
    async fn finish(reader: Self::Reader, writer: Self::Writer, limit: Duration) {
        let _ = limit;
        drop((reader, writer));
    }
}

/// The reading half of a byte stream.
pub trait ByteReader: 'static {
    /// Reads at least one byte; returns 0 at the end of the stream.
    fn read(&mut self, buf: &mut [u8]) -> impl Future<Output = io::Result<usize>>;

    /// Returns the names in the certificate by which the other side has identified itself, if it has.
    fn certificate(&self) -> Option<&CertificateNames> {
        None
    }

    /// Returns the IP address of the other side, if it has one.
    fn remote_ip(&self) -> Option<IpAddr> {
        None
    }
}

/// The names in a certificate that was checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateNames {
    /// Its URIs. A client has one.
    pub uris: Vec<String>,
    /// Its DNS names. Nodes have them.
    pub dns: Vec<String>,
}

/// The writing half of a byte stream. Dropping both halves closes the stream.
pub trait ByteWriter: 'static {
    /// Hands all of `bytes` to the transport.
    fn write_all(&mut self, bytes: &[u8]) -> impl Future<Output = io::Result<()>>;

    /// Returns the packets of this stream so far; zeroes if the transport does not count them.
    fn packets(&self) -> Packets {
        Packets::default()
    }
}

/// Numbers of packets with data. Both may wrap around.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Packets {
    /// All that were sent, including retransmissions.
    pub sent: u32,
    /// Those that were sent again, unless the receiver has reported a duplicate.
    pub lost: u32,
}
