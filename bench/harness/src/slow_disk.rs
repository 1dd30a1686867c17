//! Slow disks for real processes: control groups that limit how many writes per second reach the
//! device. A sync then takes as long as a write may have to wait.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use rustix::fs::{major, minor};

use crate::cgroup::{Group, Setting};

/// A control group whose processes write slowly.
#[derive(Debug)]
pub struct SlowDisk(Group);

impl SlowDisk {
    /// Slows down writes to the disk of `dir`. Needs root and the control groups' `blkio` or `io`
    /// controller.
    pub fn new(dir: &Path, writes_per_second: u32) -> io::Result<Self> {
        let device = device(dir)?;
        let old = Setting {
            controller: "blkio",
            file: "blkio.throttle.write_iops_device",
            value: format!("{device} {writes_per_second}"),
        };
        let new = Setting {
            controller: "io",
            file: "io.max",
            value: format!("{device} wiops={writes_per_second}"),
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
