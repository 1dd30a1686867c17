//! Files on Linux. Except for stores into segments and their syncs (`segment`), everything runs on a
//! helper thread.
//!
//! Segments are zero-filled with 4 KiB writes and never read in larger pieces through the page
//! cache. Both are deliberate: since Linux 6.16 ext4 caches data that was written or read in bulk
//! in large folios. A store of 256 bytes through the map would then dirty up to 2 MiB, which each
//! commit would write. For the same reason reads bypass the cache
//! (`O_DIRECT`), which also shows what is really on the device. If a file system refuses that
//! (tmpfs on old kernels), reads fall back to small cached ones, and a warning is logged once.
//!
//! In a file that was zero-filled with 1 MiB writes, a 256-byte commit writes 1 MiB instead of 4 KiB, and takes
//! 262 instead of 73 µs (medians on a small virtual machine with ext4 and Linux 6.18). Writes of 4 KiB fill the
//! smallest folios with every size of page. A blank segment is made resident by 4 KiB reads with
//! `POSIX_FADV_RANDOM`.
//!
//! `ftruncate` and `fallocate` are no substitutes for the zeroes. The first faults with SIGBUS on a full disk.
//! Both cost a journal commit per flush, which more than doubles its time.
//!
//! `leasehold_wal_write_amplification` should be about 1, though snapshots raise it a little. Above 8, one of
//! these rules is broken on that kernel.

use std::cell::Cell;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Advice as FileAdvice, fadvise};

use super::helper::{Helper, Helpers};
use super::segment::{FileSystem, LinuxSegment, Opened};
use crate::env::{Disk, Draft};
use crate::rt::page::{PAGE_LEN_MAX, PAGE_LEN_MIN, page_len};

/// Alignment of direct reads. A device or a file system may demand that of its blocks, which can be
/// as large as the largest page.
const ALIGNMENT: usize = PAGE_LEN_MAX;
/// Size of one direct read.
const READ_LEN: usize = 4 * ALIGNMENT;
/// Suffix of the name of an unpublished file.
const DRAFT_SUFFIX: &str = ".tmp";

/// A directory. Clones are handles to the same directory.
#[derive(Clone)]
pub struct LinuxDisk {
    inner: Rc<Inner>,
}

struct Inner {
    dir: Arc<Path>,
    helper: Helper,
    /// They sync segments where `io_uring` does not.
    syncers: Rc<Helpers>,
    file_system: FileSystem,
    direct: Arc<AtomicBool>,
    drafts: Cell<u64>,
}

impl LinuxDisk {
    /// Uses an existing directory and starts its helper thread. Deletes drafts left by a crash. The
    /// caller holds the lock of the data directory, so no other process changes these files. Nor may
    /// this process open a directory again: the first disk's thread may still be at work in it.
    pub fn open(dir: &Path) -> io::Result<Self> {
        delete_drafts(dir)?;
        Self::open_to_read(dir)
    }

    /// The same, but leaves the drafts. The caller must not write.
    pub fn open_to_read(dir: &Path) -> io::Result<Self> {
        let inner = Inner {
            dir: dir.into(),
            helper: Helper::start("disk"),
            syncers: Rc::default(),
            file_system: FileSystem::of(dir)?,
            direct: Arc::new(AtomicBool::new(true)),
            drafts: Cell::new(0),
        };
        Ok(Self { inner: Rc::new(inner) })
    }

    /// Whether reads bypass the page cache. False once a read had to go through it.
    pub fn reads_directly(&self) -> bool {
        self.inner.direct.load(Ordering::Relaxed)
    }

    /// Returns how segments are written: `mmap` or `pwrite`.
    pub fn write_method(&self) -> &'static str {
        if self.inner.file_system.maps() { "mmap" } else { "pwrite" }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.inner.dir.join(name)
    }

    fn draft_path(&self, name: &str) -> PathBuf {
        let number = self.inner.drafts.get();
        self.inner.drafts.set(number + 1);
        self.path(&format!("{name}.{number}{DRAFT_SUFFIX}"))
    }

    /// Creates a file of `len` zeroes, and writes each piece to the device before the next.
    async fn create_zeroes(
        &self,
        path: PathBuf,
        len: u64,
        next_end: impl AsyncFn(u64) -> u64,
    ) -> io::Result<()> {
        let mut file = self.inner.helper.run(move || File::create_new(path)).await?;
        let mut filled = 0;
        while filled < len {
            let end = next_end(filled).await.next_multiple_of(PAGE_LEN_MIN as u64).min(len);
            file = self.inner.helper.run(move || fill_with_zeroes(file, filled..end)).await?;
            filled = end;
        }
        self.inner.helper.run(move || file.sync_all()).await
    }

    /// Runs `work` with the directory on the helper thread.
    async fn in_dir<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let dir = self.inner.dir.clone();
        self.inner.helper.run(move || work(&dir)).await
    }
}

/// Deletes the files that a crash left unfinished. The caller holds the lock of the data directory.
pub(crate) fn delete_drafts(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().ends_with(DRAFT_SUFFIX) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

impl Disk for LinuxDisk {
    type Segment = LinuxSegment;
    type Draft = LinuxDraft;

    async fn list(&self) -> io::Result<Vec<String>> {
        self.in_dir(|dir| {
            let mut names = Vec::new();
            for entry in fs::read_dir(dir)? {
                let name = entry?.file_name().to_string_lossy().into_owned();
                if !name.ends_with(DRAFT_SUFFIX) {
                    names.push(name);
                }
            }
            names.sort_unstable();
            Ok(names)
        })
        .await
    }

    async fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let (path, direct) = (self.path(name), self.inner.direct.clone());
        self.inner.helper.run(move || read(&path, 0, usize::MAX, &direct)).await
    }

    async fn read_at(&self, name: &str, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let (path, direct) = (self.path(name), self.inner.direct.clone());
        self.inner.helper.run(move || read(&path, offset, len, &direct)).await
    }

    async fn create_segment(&self, name: &str, len: u64) -> io::Result<()> {
        self.create_segment_in_pieces(name, len, async |_| len).await
    }

    async fn create_segment_in_pieces(
        &self,
        name: &str,
        len: u64,
        next_end: impl AsyncFn(u64) -> u64,
    ) -> io::Result<()> {
        let (draft, path) = (self.draft_path(name), self.path(name));
        let filled = self.create_zeroes(draft.clone(), len, next_end).await;
        self.in_dir(move |dir| {
            let made = filled.and_then(|()| publish(dir, &draft, &path));
            // A full disk needs the space back. If the removal fails too, the next start deletes
            // the draft.
            made.inspect_err(|_| drop(fs::remove_file(&draft)))
        })
        .await
    }

    async fn open_segment(&self, name: &str) -> io::Result<LinuxSegment> {
        let path = self.path(name);
        let file_system = self.inner.file_system;
        let opened = self.inner.helper.run(move || Opened::new(&path, file_system)).await?;
        Ok(LinuxSegment::new(opened, &self.inner.syncers))
    }

    async fn draft(&self, name: &str) -> io::Result<LinuxDraft> {
        let (draft, path) = (self.draft_path(name), self.path(name));
        let created = draft.clone();
        let file = self.inner.helper.run(move || File::create_new(&created)).await?;
        Ok(LinuxDraft { disk: self.clone(), draft, path, file: Some(file), unsynced: 0 })
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.path(from), self.path(to));
        self.in_dir(move |dir| publish(dir, &from, &to)).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        self.in_dir(move |dir| fs::remove_file(path).and_then(|()| sync_dir(dir))).await
    }

    async fn sync_file(&self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        let sync = move || OpenOptions::new().write(true).open(path)?.sync_all();
        self.inner.helper.run(sync).await
    }

    async fn sync_dir(&self) -> io::Result<()> {
        self.in_dir(sync_dir).await
    }

    fn written_bytes(&self) -> Option<u64> {
        let counters = fs::read_to_string("/proc/self/io").ok()?;
        let line = counters.lines().find_map(|line| line.strip_prefix("write_bytes:"))?;
        line.trim().parse().ok()
    }

    fn page_len(&self) -> u64 {
        page_len() as u64
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn publish(dir: &Path, from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_dir(dir)
}

fn fill_with_zeroes(file: File, range: Range<u64>) -> io::Result<File> {
    let zeroes = [0; PAGE_LEN_MIN];
    for offset in range.clone().step_by(PAGE_LEN_MIN) {
        let len = (range.end - offset).min(PAGE_LEN_MIN as u64);
        file.write_all_at(&zeroes[..len as usize], offset)?;
    }
    write_out(&file)?;
    Ok(file)
}

/// Writes a file's data to the device, without making it durable. A sync would also commit the file
/// system's journal: that takes several writes, and a store into a segment can wait for them.
#[expect(unsafe_code, reason = "rustix lacks this call")]
fn write_out(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointer.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } == 0 {
        return Ok(());
    }
    // The final sync would not report a write error again.
    match io::Error::last_os_error() {
        error if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => {
            file.sync_data()
        }
        error => Err(error),
    }
}

/// Reads up to `len` bytes from `offset`, bypassing the page cache if possible.
fn read(path: &Path, offset: u64, len: usize, direct: &AtomicBool) -> io::Result<Vec<u8>> {
    let refused = |error: &io::Error| error.kind() == io::ErrorKind::InvalidInput;
    match read_directly(path, offset, len) {
        Err(error) if refused(&error) => {
            if direct.swap(false, Ordering::Relaxed) {
                tracing::warn!(path = %path.display(), "the file system refuses direct reads");
            }
            read_cached(path, offset, len)
        }
        answer => answer,
    }
}

fn read_directly(path: &Path, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path)?;
    let mut memory = vec![0; READ_LEN + ALIGNMENT];
    let aligned = memory.as_ptr().align_offset(ALIGNMENT);
    let buffer = &mut memory[aligned..aligned + READ_LEN];
    let skipped = (offset % ALIGNMENT as u64) as usize;
    let mut bytes =
        read_pieces(&file, buffer, offset - skipped as u64, len.saturating_add(skipped))?;
    bytes.drain(..skipped.min(bytes.len()));
    Ok(bytes)
}

fn read_cached(path: &Path, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    fadvise(&file, 0, None, FileAdvice::Random)?;
    read_pieces(&file, &mut [0; PAGE_LEN_MIN], offset, len)
}

/// Reads up to `len` bytes from `offset`, one buffer at a time.
fn read_pieces(file: &File, buffer: &mut [u8], offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while bytes.len() < len {
        let got = file.read_at(buffer, offset + bytes.len() as u64)?;
        bytes.extend_from_slice(&buffer[..got]);
        // A read that ends within a page has reached the end of the file. Another read at such an
        // unaligned offset would be refused in direct mode.
        if got == 0 || got % PAGE_LEN_MIN != 0 {
            break;
        }
    }
    bytes.truncate(len);
    Ok(bytes)
}

/// A file that is not published under its name yet.
pub struct LinuxDraft {
    disk: LinuxDisk,
    draft: PathBuf,
    path: PathBuf,
    /// `None` while a job uses the file, and for ever if the future of that job was dropped.
    file: Option<File>,
    /// Bytes written since the last piece.
    unsynced: usize,
}

impl LinuxDraft {
    /// A long file goes to the device in pieces of this many bytes, because the log's syncs wait behind each.
    const PIECE_LEN: usize = 1024 * 1024;

    fn take_file(&mut self) -> io::Result<File> {
        self.file.take().ok_or_else(|| io::Error::other("an earlier write did not end"))
    }
}

impl Draft for LinuxDraft {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.take_file()?;
        let bytes = bytes.to_vec();
        self.unsynced += bytes.len();
        let syncs = self.unsynced >= Self::PIECE_LEN;
        if syncs {
            self.unsynced = 0;
        }
        let written = self.disk.inner.helper.run(move || {
            file.write_all(&bytes)?;
            if syncs {
                write_out(&file)?;
            }
            Ok(file)
        });
        self.file = Some(written.await?);
        Ok(())
    }

    async fn publish(mut self) -> io::Result<()> {
        let file = self.take_file()?;
        let (draft, path) = (self.draft.clone(), self.path.clone());
        self.disk
            .in_dir(move |dir| {
                file.sync_all()?;
                publish(dir, &draft, &path)
            })
            .await
    }
}

impl Drop for LinuxDraft {
    fn drop(&mut self) {
        // After `publish` no file has this name, and the removal fails without harm. The result is
        // not awaited.
        let draft = self.draft.clone();
        drop(self.disk.inner.helper.run(move || fs::remove_file(draft)));
    }
}
