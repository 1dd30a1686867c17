//! A backup as a file: written under a temporary name, synced, read back, and then given its
//! final name, which must not exist yet. Slow operations run on blocking threads, because the
//! runtime of the command line must keep renewing sessions.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use leasehold_core::backup::{Contents, Inspector};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::place::Place;
use super::{Draft, Error, at, unsound};

/// Number of bytes read at a time.
const READ_LEN: usize = 256 * 1024;

/// A file that is being written. Its temporary file is always removed at the end.
pub(super) struct FileDraft {
    path: PathBuf,
    draft: PathBuf,
    file: Option<File>,
}

impl FileDraft {
    pub(super) fn new(path: &Path) -> Result<Self, Error> {
        if path.exists() {
            return Err(Error::Usage(format!("{} exists already", path.display())));
        }
        // Another node may write to the same directory.
        let random =
            getrandom::u64().map_err(|error| at(path)(io::Error::other(error.to_string())))?;
        let mut draft = path.as_os_str().to_owned();
        draft.push(format!(".{random:016x}.new"));
        Ok(Self { path: path.to_owned(), draft: draft.into(), file: None })
    }

    /// Creates the temporary file, readable by its owner only: it shows who holds which locks.
    fn create(&self) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600).open(&self.draft)
    }

    fn file(&mut self) -> &mut File {
        self.file.as_mut().expect("a draft is begun before it is written")
    }

    /// NFS has only hard links, SMB and FAT have only the rename that does not replace, and many FUSE
    /// file systems have neither. Only there can a file that appears at this moment be replaced.
    fn give_name(&self) -> io::Result<()> {
        if std::fs::hard_link(&self.draft, &self.path).is_err()
            && renameat_with(CWD, &self.draft, CWD, &self.path, RenameFlags::NOREPLACE).is_err()
        {
            match self.path.symlink_metadata() {
                Ok(_) => return Err(rustix::io::Errno::EXIST.into()),
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Err(_) => std::fs::rename(&self.draft, &self.path)?,
            }
        }
        let dir = self.path.parent().filter(|dir| *dir != Path::new(""));
        match File::open(dir.unwrap_or(Path::new(".")))?.sync_all() {
            // Not every file system can sync a directory.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }
}

impl Drop for FileDraft {
    /// For a caller that drops the whole future. `discard` reports what cannot be removed.
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.draft);
    }
}

impl Draft for FileDraft {
    async fn begin(&mut self) -> Result<(), Error> {
        // Of an earlier attempt.
        self.discard().await?;
        self.file = Some(self.create().map_err(at(&self.path))?);
        Ok(())
    }

    async fn put(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let written = self.file().write_all(bytes);
        written.map_err(at(&self.path))
    }

    async fn end(&mut self) -> Result<(), Error> {
        let file = self.file.take().expect("a draft is begun before it ends");
        let synced = beside(move || file.sync_all()).await;
        synced.map_err(at(&self.path))
    }

    async fn check(&mut self, place: &Place) -> Result<Contents, Error> {
        verify(&self.draft, place).await
    }

    async fn publish(&mut self) -> Result<(), Error> {
        self.give_name().map_err(at(&self.path))
    }

    async fn discard(&mut self) -> Result<(), Error> {
        match std::fs::remove_file(&self.draft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(&self.draft)(error)),
            _ => Ok(()),
        }
    }
}

/// Checks every byte of the file at `path`, which is `place` itself or a copy of it. Errors name
/// `place`.
pub(super) async fn verify(path: &Path, place: &Place) -> Result<Contents, Error> {
    let (path, place) = (path.to_owned(), place.clone());
    beside(move || read(&path, &place)).await
}

/// Runs blocking work on a separate thread.
async fn beside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("it does not panic and is not aborted")
}

fn read(path: &Path, place: &Place) -> Result<Contents, Error> {
    let mut file = File::open(path).map_err(at(path))?;
    let mut inspector = Inspector::new();
    let mut buffer = vec![0; READ_LEN];
    loop {
        match file.read(&mut buffer).map_err(at(path))? {
            0 => break,
            len => inspector.feed(&buffer[..len]).map_err(unsound(place))?,
        }
    }
    inspector.finish().map_err(unsound(place))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As after a change of leader in the middle of a backup.
    #[tokio::test]
    async fn a_draft_can_be_begun_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("backup");
        let mut draft = FileDraft::new(&path).expect("the name is free");
        for bytes in [&b"the first attempt"[..], b"the second"] {
            draft.begin().await.expect("begun");
            draft.put(bytes).await.expect("written");
        }
        draft.end().await.expect("synced");
        draft.publish().await.expect("published");
        assert_eq!(std::fs::read(&path).expect("readable"), b"the second");
    }
}
