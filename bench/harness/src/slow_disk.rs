//! Slow disks for real processes: control groups that limit how many writes per second reach the
//! device. A sync then takes as long as a write may have to wait.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use rustix::fs::{major, minor};

use crate::cgroup::{Confinement, Group, Setting};
use crate::loop_disk::LoopDisk;

/// A control group whose processes write slowly.
#[derive(Debug)]
pub struct SlowDisk(Group);

impl SlowDisk {
    /// Slows down writes to the disk of `dir`. Needs root and the control groups' `blkio` or `io`
    /// controller.
    pub fn new(dir: &Path, writes_per_second: u32) -> io::Result<Self> {
        Self::limit(dir, "blkio.throttle.write_iops_device", "wiops", writes_per_second)
    }

    /// Like [`Self::new`], but a write of one block takes over half an hour. Refuses a directory
    /// that is not a [`LoopDisk`].
    pub(crate) fn hung(dir: &Path) -> io::Result<Self> {
        if !LoopDisk::is_at(dir)? {
            let text = format!("{} needs a disk of its own to hang", dir.display());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        Self::limit(dir, "blkio.throttle.write_bps_device", "wbps", 2)
    }

    fn limit(dir: &Path, old_file: &'static str, new_key: &str, rate: u32) -> io::Result<Self> {
        let device = device(dir)?;
        let old = Setting {
            controller: "blkio",
            file: old_file,
            value: format!("{device} {rate}"),
            unlimited: format!("{device} 0"),
        };
        let new = Setting {
            controller: "io",
            file: "io.max",
            value: format!("{device} {new_key}={rate}"),
            unlimited: format!("{device} {new_key}=max"),
        };
        Group::new(&old, &new).map(Self)
    }

    /// Returns a command that starts the same program in the group.
    #[must_use]
    pub fn start(&self, command: &Command) -> Command {
        self.0.start(command)
    }

    /// Moves a process into the group.
    pub fn slow_down(&self, pid: u32) -> io::Result<()> {
        self.0.add(pid)
    }

    /// Moves a process into the group until the result is dropped.
    pub fn confine(self, pid: u32) -> io::Result<Confinement> {
        self.0.confine(pid)
    }
}

/// Returns the number of the block device that contains `dir`; of the whole disk if it is a
/// partition.
fn device(dir: &Path) -> io::Result<String> {
    let number = fs::metadata(dir)?.dev();
    let number = format!("{}:{}", major(number), minor(number));
    let device = fs::canonicalize(format!("/sys/dev/block/{number}"))?;
    if !device.join("partition").exists() {
        return Ok(number);
    }
    let disk = device.parent().expect("a partition is in the directory of its disk");
    Ok(fs::read_to_string(disk.join("dev"))?.trim().to_owned())
}
