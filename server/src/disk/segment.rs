//! A segment of the log: how bytes get into its file, and how they are synced.
//!
//! A segment is mapped only on file systems that are known to overwrite in place. Others (btrfs,
//! ZFS, whatever lies below an overlay) may need a new block for a store, and on a full disk the
//! kernel would kill the process for it. There the same bytes are written with `pwrite`, which
//! returns an error instead.
//!
//! Linux reports a write error once to each open file. If two syncs shared one, the later sync could
//! take the error of the earlier, which would then succeed. So each running sync has a lane of its own.
//!
//! A segment is written completely before it is mapped, so a full disk cannot interrupt a store. Using `pwrite`
//! everywhere was measured, and is no faster than the map.

use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use memmap2::{Advice, MmapMut, MmapOptions};
use rustix::fs::{Advice as FileAdvice, fadvise, statfs};

use super::helper::Helpers;
use crate::env::{SYNCS_MAX, Segment};
use crate::rt::file::UringFile;
use crate::rt::page::PAGE_LEN_MIN;
use crate::rt::runtime::Io;

/// A shorter gap between two stores is the padding of a record: zeroes, which are written along.
const PADDING_MAX: u64 = 16;

/// What a directory's file system needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileSystem {
    /// ext4 and XFS, which overwrite in place.
    InPlace,
    /// tmpfs, on which a sync does nothing.
    Memory,
    Other,
}

/// Returns whether a directory is on a tmpfs, or will be once it is made.
pub(crate) fn is_in_memory(dir: &Path) -> bool {
    let dir = std::path::absolute(dir).unwrap_or_default();
    dir.ancestors().find_map(|dir| FileSystem::of(dir).ok()) == Some(FileSystem::Memory)
}

impl FileSystem {
    pub(super) fn of(dir: &Path) -> io::Result<Self> {
        // The field's type differs between architectures; the numbers fit into 32 bits.
        Ok(match statfs(dir)?.f_type as u32 {
            0xef53 | 0x5846_5342 => Self::InPlace,
            0x0102_1994 => Self::Memory,
            _ => Self::Other,
        })
    }

    pub(super) fn maps(self) -> bool {
        self != Self::Other
    }

    const fn lanes(self) -> usize {
        match self {
            Self::InPlace => SYNCS_MAX,
            Self::Memory => 0,
            Self::Other => 1,
        }
    }
}

/// A segment's file on its way from the helper thread to the core.
pub(super) struct Opened {
    /// One for each lane.
    files: Vec<File>,
    len: u64,
    map: Option<MmapMut>,
}

impl Opened {
    pub(super) fn new(path: &Path, file_system: FileSystem) -> io::Result<Self> {
        let open = || OpenOptions::new().read(true).write(true).open(path);
        let file = open()?;
        touch_pages(&file)?;
        let map = file_system.maps().then(|| map(&file)).transpose()?;
        let files = (0..file_system.lanes()).map(|_| open()).collect::<io::Result<_>>()?;
        Ok(Self { files, len: file.metadata()?.len(), map })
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
    /// A running sync shares its lane, and so keeps other syncs out of it.
    lanes: Vec<Rc<Lane>>,
}

enum Lane {
    Uring(UringFile),
    /// With the number of its thread.
    Thread(Rc<Helpers>, usize, Arc<File>),
}

impl LinuxSegment {
    /// `threads` run the syncs where `io_uring` does not.
    pub(super) fn new(Opened { files, len, map }: Opened, threads: &Rc<Helpers>) -> Self {
        let lane = |(number, file)| {
            if map.is_some() && Io::current() == Io::Uring {
                Lane::Uring(UringFile::adopt(file))
            } else {
                Lane::Thread(Rc::clone(threads), number, Arc::new(file))
            }
        };
        let lanes = files.into_iter().enumerate().map(lane).map(Rc::new).collect();
        Self { len, map, unwritten: RefCell::default(), lanes }
    }
}

impl Lane {
    async fn sync(&self, runs: Vec<(u64, Vec<u8>)>) -> io::Result<()> {
        match self {
            Self::Uring(file) => file.sync_data().await,
            Self::Thread(threads, number, file) => {
                let file = Arc::clone(file);
                let write = move || {
                    runs.iter().try_for_each(|(offset, run)| file.write_all_at(run, *offset))?;
                    file.sync_data()
                };
                threads.get(*number).run(write).await
            }
        }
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

    fn sync(&self) -> impl Future<Output = io::Result<()>> + use<> {
        let lane = self.lanes.iter().find(|lane| Rc::strong_count(lane) == 1).cloned();
        assert!(lane.is_some() || self.lanes.is_empty(), "at most `syncs_max` run at once");
        let runs = self.unwritten.take();
        async move {
            match lane {
                Some(lane) => lane.sync(runs).await,
                None => Ok(()),
            }
        }
    }

    fn syncs_max(&self) -> usize {
        self.lanes.len().max(1)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Seek as _, SeekFrom};

    use super::*;

    /// An open file has one position, and one mark of the errors that it has reported.
    #[test]
    fn no_lane_shares_its_open_file() {
        let segment = tempfile::NamedTempFile::new().unwrap();
        segment.as_file().set_len(4096).unwrap();
        let Opened { mut files, .. } = Opened::new(segment.path(), FileSystem::InPlace).unwrap();
        let moved = files.iter_mut().map(|file| file.seek(SeekFrom::Current(1)).unwrap());
        assert_eq!(moved.collect::<Vec<_>>(), [1; SYNCS_MAX]);
    }
}
