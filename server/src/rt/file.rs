//! A file that a core syncs through `io_uring`.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use super::driver;
use super::ring::Kind;

/// An open file of a core that uses `io_uring`.
#[derive(Debug)]
pub struct UringFile(Rc<OwnedFd>);

impl UringFile {
    /// Moves a file to the current core.
    pub fn adopt(file: File) -> Self {
        Self(Rc::new(file.into()))
    }

    /// Makes the file's data durable.
    pub async fn sync_data(&self) -> io::Result<()> {
        match driver::start(Kind::Sync, &self.0, Vec::new()).await.0 {
            // We never cancel a sync. The kernel does if it cannot start a thread for it.
            Err(error) if error.raw_os_error() == Some(libc::ECANCELED) => {
                crate::threads::exit_at_limit("io_uring has no worker for a sync")
            }
            synced => synced.map(drop),
        }
    }
}
