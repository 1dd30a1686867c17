//! A file that a core syncs through `io_uring`.

use std::fs::File;
use std::io;
use std::os::fd::{FromRawFd as _, IntoRawFd as _};

use glommio::io::BufferedFile;

/// An open file of a core that uses `io_uring`.
#[derive(Debug)]
pub struct UringFile(BufferedFile);

impl UringFile {
    /// Moves a file to the current core.
    pub fn adopt(file: File) -> Self {
        // SAFETY: the descriptor was just released by its only owner, so the new owner may close
        // it.
        Self(unsafe { BufferedFile::from_raw_fd(file.into_raw_fd()) })
    }

    /// Makes the file's data durable.
    pub async fn sync_data(&self) -> io::Result<()> {
        self.0.fdatasync().await.map_err(io::Error::from)
    }
}
