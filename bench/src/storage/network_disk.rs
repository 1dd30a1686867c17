//! A model of a cloud's network disk: each write takes a fixed time, many run at once, and a flush is free.
//!
//! It is a FUSE file system in memory, so the machine's own disk stays out of a measurement. Its file
//! `image` is meant for a loop device, and its file `writes` says how many writes there were.

#![expect(clippy::disallowed_methods, reason = "it models a real disk in real time")]

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant, UNIX_EPOCH};

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyWrite, Request, Session, WriteFlags,
};
use leasehold_harness::loop_disk::isolate_mounts;
use rustix::fs::{MemfdFlags, memfd_create};

pub(super) const IMAGE: &str = "image";
pub(super) const WRITES: &str = "writes";
const IMAGE_INODE: INodeNo = INodeNo(2);
const WRITES_INODE: INodeNo = INodeNo(3);
/// Holds a node's longest log. Only what is written takes memory.
const IMAGE_LEN: u64 = 2 << 30;
/// No attribute ever changes.
const CACHED_FOR: Duration = Duration::from_hours(1);

/// One disk.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Where to mount it.
    dir: PathBuf,
    /// The time of a write, in microseconds.
    write_us: u64,
    /// The most writes in a second.
    writes_max: Option<u32>,
    /// The limit applies to time slices with this many writes, instead of spacing writes evenly.
    writes_per_slice: Option<u32>,
}

/// A write that has arrived, with its length.
type Write = (Instant, u32, ReplyWrite);

struct Disk {
    image: File,
    writes: AtomicU64,
    arrivals: Sender<Write>,
}

/// Serves the disk until this process is killed.
pub fn run(options: &Options) -> io::Result<()> {
    let image = File::from(memfd_create(IMAGE, MemfdFlags::CLOEXEC)?);
    image.set_len(IMAGE_LEN)?;
    let (arrivals, arrived) = mpsc::channel();
    let time = Duration::from_micros(options.write_us);
    let interval = options.writes_max.map_or(Duration::ZERO, |rate| Duration::from_secs(1) / rate);
    let disk = Disk { image, writes: AtomicU64::new(0), arrivals };
    let session = Session::new(disk, &options.dir, &Config::default())?;
    // If this process were the last to see the file system on its image, its exit would unmount that,
    // and wait for its own answers for ever.
    isolate_mounts()?;
    let per_slice = options.writes_per_slice.unwrap_or(1);
    std::thread::spawn(move || answer_late(&arrived, time, per_slice, interval * per_slice));
    session.run()
}

fn answer_late(arrived: &Receiver<Write>, time: Duration, per_slice: u32, slice: Duration) {
    let (mut slice_began, mut used) = (Instant::now(), 0);
    for (at, len, reply) in arrived {
        if used == per_slice || at >= slice_began + slice {
            (slice_began, used) = (at.max(slice_began + slice), 0);
        }
        used += 1;
        let due = at.max(slice_began) + time;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        reply.written(len);
    }
}

fn attributes(ino: INodeNo) -> FileAttr {
    FileAttr {
        ino,
        size: if ino == IMAGE_INODE { IMAGE_LEN } else { 0 },
        blocks: 0,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind: if ino == INodeNo::ROOT { FileType::Directory } else { FileType::RegularFile },
        perm: 0o700,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

impl Filesystem for Disk {
    /// Otherwise the loop device would wait for each write before it sends the next.
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        config
            .add_capabilities(InitFlags::FUSE_ASYNC_DIO)
            .map_err(|_| io::ErrorKind::Unsupported.into())
    }

    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match name.to_str() {
            Some(IMAGE) => reply.entry(&CACHED_FOR, &attributes(IMAGE_INODE), Generation(0)),
            Some(WRITES) => reply.entry(&CACHED_FOR, &attributes(WRITES_INODE), Generation(0)),
            _ => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&CACHED_FOR, &attributes(ino));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        if ino == WRITES_INODE {
            let count = self.writes.load(Ordering::Relaxed).to_string();
            return reply.data(if offset == 0 { count.as_bytes() } else { &[] });
        }
        let mut bytes = vec![0; size as usize];
        match self.image.read_at(&mut bytes, offset) {
            Ok(len) => reply.data(&bytes[..len]),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let arrived = Instant::now();
        self.writes.fetch_add(1, Ordering::Relaxed);
        match self.image.write_all_at(bytes, offset) {
            // A reply that is dropped reports an error.
            Ok(()) => drop(self.arrivals.send((arrived, bytes.len() as u32, reply))),
            Err(error) => reply.error(error.into()),
        }
    }

    /// After this answer, the kernel completes every flush by itself.
    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.error(Errno::ENOSYS);
    }
}
