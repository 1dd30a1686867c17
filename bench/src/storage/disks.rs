//! The kinds of storage, and a disk of one kind for each node.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE};
use leasehold_harness::loop_disk::{LoopDisk, isolate_mounts, run};
use leasehold_harness::process::{POLL, Process, tool};
use tempfile::TempDir;

use super::network_disk::{IMAGE, WRITES};

/// A kind of storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// A tmpfs.
    Memory,
    /// The disk of the temporary directory, which the nodes share.
    #[default]
    Local,
    /// The same with a file system for each node, which can be made to hang.
    #[value(skip)]
    Separate,
    /// Network disks whose writes take 1 ms.
    #[value(name = "1ms")]
    Network1,
    /// Network disks whose writes take 2 ms.
    #[value(name = "2ms")]
    Network2,
    /// Like `1ms`, with at most 3,000 writes a second, as on a basic cloud volume.
    Limited,
    /// Like `2ms`, but one write at a time.
    Serial,
    /// Like `2ms`, with 50 writes in each tenth of a second, as under a control group's limit.
    Sliced,
}

impl Kind {
    /// Returns the name for tables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Local | Self::Separate => "local disk",
            Self::Network1 => "network, 1 ms",
            Self::Network2 => "network, 2 ms",
            Self::Limited => "network, 1 ms, 3,000 writes/s",
            Self::Serial => "2 ms, one write at a time",
            Self::Sliced => "network, 2 ms, 500 writes/s",
        }
    }

    /// Returns the arguments of `bench network-disk`, if it is one.
    const fn model(self) -> Option<&'static [&'static str]> {
        match self {
            Self::Memory | Self::Local | Self::Separate => None,
            Self::Network1 => Some(&["1000"]),
            Self::Network2 => Some(&["2000"]),
            Self::Limited => Some(&["1000", "3000"]),
            Self::Serial => Some(&["2000", "500"]),
            Self::Sliced => Some(&["2000", "500", "50"]),
        }
    }
}

/// An empty directory for each node. Only the calling thread and what it starts can see a network disk.
#[derive(Debug)]
pub struct Disks {
    // They are unmounted before the directory is deleted.
    models: Vec<Model>,
    separate: Vec<LoopDisk>,
    root: TempDir,
}

impl Disks {
    /// Network disks need root, FUSE, loop devices and `mkfs.ext4`.
    pub fn new(kind: Kind, nodes: usize) -> io::Result<Self> {
        let parent = if kind == Kind::Memory { "/dev/shm".into() } else { std::env::temp_dir() };
        let root = tempfile::Builder::new().prefix("leasehold-disks-").tempdir_in(parent)?;
        let mut disks = Self { models: Vec::new(), separate: Vec::new(), root };
        if kind.model().is_some() {
            isolate_mounts()?;
        }
        for node in 0..nodes {
            let dir = disks.dir(node);
            let disk = dir.parent().expect("it is on a disk");
            fs::create_dir(disk)?;
            disks.models.extend(kind.model().map(|model| Model::serve(disk, model)).transpose()?);
        }
        // Only now, so that no server sees another one's file system.
        disks.models.iter().try_for_each(Model::mount)?;
        for node in 0..nodes {
            match kind {
                Kind::Separate => disks.separate.push(LoopDisk::mount(&disks.dir(node))?),
                _ => fs::create_dir(disks.dir(node))?,
            }
        }
        Ok(disks)
    }

    /// Returns the directory of a node, counted from 0.
    pub fn dir(&self, node: usize) -> PathBuf {
        self.root.path().join(format!("disk{node}/data"))
    }

    /// Makes them the data directories of a cluster that has not started yet.
    pub fn give_to(&self, cluster: &Cluster) -> io::Result<()> {
        let link = |(node, id)| std::os::unix::fs::symlink(self.dir(node), cluster.data_dir(id));
        cluster.ids().enumerate().try_for_each(link)
    }

    /// Returns the writes of an average disk so far; `None` unless they are network disks.
    pub fn writes(&self) -> io::Result<Option<u64>> {
        let sum = self.models.iter().map(Model::writes).sum::<io::Result<u64>>()?;
        Ok(sum.checked_div(self.models.len() as u64))
    }
}

/// ext4, with its usual journal, on a network disk.
#[derive(Debug)]
struct Model {
    mounted: PathBuf,
    served: PathBuf,
    _server: Process,
}

impl Model {
    fn serve(dir: &Path, arguments: &[&str]) -> io::Result<Self> {
        let served = dir.with_extension("fuse");
        fs::create_dir(&served)?;
        let mut server = Command::new(tool("bench")?);
        server.arg("network-disk").arg(&served).args(arguments);
        let image = served.join(IMAGE);
        let model = Self { mounted: dir.to_owned(), served, _server: Process::spawn(server)? };
        let deadline = Deadline::after(PATIENCE);
        while !image.exists() && !deadline.passed() {
            std::thread::sleep(POLL);
        }
        Ok(model)
    }

    fn mount(&self) -> io::Result<()> {
        let (image, dir) = (self.served.join(IMAGE), &self.mounted);
        let options = "nodiscard,lazy_itable_init=1,lazy_journal_init=1";
        run(Command::new("mkfs.ext4").args(["-q", "-N4096", "-E", options]).arg(&image))?;
        let device =
            run(Command::new("losetup").args(["-f", "--show", "--direct-io=on"]).arg(&image))?;
        let mounted = run(Command::new("mount").args(["-o", "noinit_itable", &device]).arg(dir));
        // The kernel detaches the device as soon as nothing uses it.
        run(Command::new("losetup").args(["-d", &device]))?;
        mounted.map(drop)
    }

    fn writes(&self) -> io::Result<u64> {
        fs::read_to_string(self.served.join(WRITES))?.parse().map_err(io::Error::other)
    }
}

impl Drop for Model {
    fn drop(&mut self) {
        if let Err(error) =
            run(Command::new("umount").arg("--lazy").args([&self.mounted, &self.served]))
        {
            eprintln!("{error}");
        }
    }
}
