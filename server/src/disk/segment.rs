//! A segment of the log: how bytes get into its file, and how they are synced.
//!
//! A segment is mapped only on file systems that are known to overwrite in place. Others (btrfs,
//! ZFS, whatever lies below an overlay) may need a new block for a store, and on a full disk the
//! kernel would kill the process for it. There the same bytes are written with `pwrite`, which
//! returns an error instead.

use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use memmap2::{Advice, MmapMut, MmapOptions};
use rustix::fs::{Advice as FileAdvice, fadvise, statfs};

use super::helper::Helper;
use crate::env::Segment;
use crate::rt::file::UringFile;
use crate::rt::page::PAGE_LEN_MIN;
use crate::rt::runtime::Io;

/// The numbers that `statfs` reports for ext4, XFS and tmpfs.
const IN_PLACE: [u32; 3] = [0xef53, 0x5846_5342, 0x0102_1994];

/// A shorter gap between two stores is the padding of a record: zeroes, which are written along.
const PADDING_MAX: u64 = 16;

/// Returns whether segments in `dir` may be mapped.
pub(super) fn overwrites_in_place(dir: &Path) -> io::Result<bool> {
    // The field's type differs between architectures; the numbers fit into 32 bits.
    Ok(IN_PLACE.contains(&(statfs(dir)?.f_type as u32)))
}

/// A segment's file on its way from the helper thread to the core.
pub(super) struct Opened {
    file: File,
    len: u64,
    map: Option<MmapMut>,
}

impl Opened {
    pub(super) fn new(path: &Path, maps: bool) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        touch_pages(&file)?;
        let map = maps.then(|| map(&file)).transpose()?;
        Ok(Self { len: file.metadata()?.len(), file, map })
    }
}

fn map(file: &File) -> io::Result<MmapMut> {
    // SAFETY: a segment is never truncated or written otherwise while it is mapped: the data
    // directory is locked, and the WAL deletes segments but never shortens one.
    let map = unsafe { MmapOptions::new().map_mut(file)? };
    // Keeps page faults from reading ahead in larger units.
    map.advise(Advice::Random)?;
    Ok(map)
}

/// Brings every page into the cache, one by one, so that a store never waits for the device.
fn touch_pages(file: &File) -> io::Result<()> {
    fadvise(file, 0, None, FileAdvice::Random)?;
    let mut page = [0; PAGE_LEN_MIN];
    let mut offset = 0;
    while file.read_at(&mut page, offset)? > 0 {
        offset += PAGE_LEN_MIN as u64;
    }
    Ok(())
}

/// An open segment.
pub struct LinuxSegment {
    len: u64,
    map: Option<MmapMut>,
    /// Without a map: what the next sync writes, as runs of bytes with their offsets.
    unwritten: RefCell<Vec<(u64, Vec<u8>)>>,
    syncer: Syncer,
}

enum Syncer {
    Uring(UringFile),
    Thread(Helper, Arc<File>),
}

impl LinuxSegment {
    /// Calls `thread` if the segment needs a thread for its syncs.
    pub(super) fn new(Opened { file, len, map }: Opened, thread: impl FnOnce() -> Helper) -> Self {
        let syncer = if map.is_some() && Io::current() == Io::Uring {
            Syncer::Uring(UringFile::adopt(file))
        } else {
            Syncer::Thread(thread(), Arc::new(file))
        };
        Self { len, map, unwritten: RefCell::default(), syncer }
    }
}

impl Segment for LinuxSegment {
    fn len(&self) -> u64 {
        self.len
    }

    fn store(&mut self, offset: u64, bytes: &[u8]) {
        assert!(offset + bytes.len() as u64 <= self.len, "inside the segment");
        if let Some(map) = &mut self.map {
            return map[offset as usize..][..bytes.len()].copy_from_slice(bytes);
        }
        let unwritten = self.unwritten.get_mut();
        match unwritten.last_mut() {
            Some((start, run)) if offset.wrapping_sub(*start + run.len() as u64) < PADDING_MAX => {
                run.resize((offset - *start) as usize, 0);
                run.extend_from_slice(bytes);
            }
            _ => unwritten.push((offset, bytes.to_vec())),
        }
    }

    async fn sync(&self) -> io::Result<()> {
        match &self.syncer {
            Syncer::Uring(file) => file.sync_data().await,
            Syncer::Thread(thread, file) => {
                let (file, runs) = (Arc::clone(file), self.unwritten.take());
                let write = move || {
                    runs.iter().try_for_each(|(offset, run)| file.write_all_at(run, *offset))?;
                    file.sync_data()
                };
                thread.run(write).await
            }
        }
    }
}
