//! A file system on a loop device, so that one node's disk can hang without affecting other
//! writers. On a shared file system they would wait for its journal.
//!
//! Invariant: no mount is left behind, even if this process is killed. The calling thread moves to
//! a mount namespace of its own, so only it and what it starts afterwards see the file system.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::thread::{UnshareFlags, unshare_unsafe};

/// Size of the image, which is a sparse file.
const LEN: u64 = 8 << 30;
/// The major number of loop devices.
const LOOP_MAJOR: u32 = 7;

/// A mounted file system. Dropping it unmounts it.
#[derive(Debug)]
pub struct LoopDisk(PathBuf);

impl LoopDisk {
    /// Creates `dir` as an empty file system, with its image beside it. Needs root, `mkfs.ext4` and
    /// `mount`.
    pub fn mount(dir: &Path) -> io::Result<Self> {
        isolate_mounts()?;
        let image = dir.with_extension("ext4");
        File::create_new(&image)?.set_len(LEN)?;
        // A journal would write and sync everything once more, on top of the machine's own.
        run(Command::new("mkfs.ext4").args(["-q", "-N4096", "-O^has_journal"]).arg(&image))?;
        fs::create_dir(dir)?;
        run(Command::new("mount").args(["-o", "loop,noinit_itable"]).arg(&image).arg(dir))?;
        let disk = Self(dir.to_owned());
        fs::remove_dir(dir.join("lost+found"))?;
        Ok(disk)
    }

    /// Returns why this machine cannot have such disks, if so.
    pub fn probe() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        Self::mount(&dir.path().join("disk")).map(drop)
    }

    /// Returns whether a loop device is mounted at `dir`.
    pub(crate) fn is_at(dir: &Path) -> io::Result<bool> {
        let device = fs::metadata(dir)?.dev();
        Ok(rustix::fs::major(device) == LOOP_MAJOR && device != fs::metadata(dir.join(".."))?.dev())
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        if let Err(error) = run(Command::new("umount").arg("--lazy").arg(&self.0)) {
            eprintln!("{} stays mounted: {error}", self.0.display());
        }
    }
}

/// Moves the calling thread to a mount namespace of its own.
pub fn isolate_mounts() -> io::Result<()> {
    // SAFETY: file descriptors stay shared: only the mount namespace is new.
    #[expect(unsafe_code, reason = "some flags of this call are unsafe, not this one")]
    unsafe {
        unshare_unsafe(UnshareFlags::NEWNS)?;
    }
    run(Command::new("mount").args(["--make-rslave", "/"])).map(drop)
}

/// Returns what a command prints, or its complaint as the error.
pub fn run(command: &mut Command) -> io::Result<String> {
    let output = command.output();
    let program = command.get_program().display();
    let output =
        output.map_err(|error| io::Error::new(error.kind(), format!("{program}: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    Err(io::Error::other(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}
