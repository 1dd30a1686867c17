//! Workers of both versions in one group. They keep their partitions while the nodes change, and hand
//! them to each other.

use std::fs;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::process::Process;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::rig::Rig;
use crate::version::Version;

const PARTITIONS: usize = 4;

/// Writes the worker's name and the token into the partition's file, and holds a file lock meanwhile.
const WORK: &str = r#"exec 9>"$LEASEHOLD_PARTITION.lock"
flock -n 9 || [ $? != 1 ] || : >overlap
echo "$0 $LEASEHOLD_TOKEN" >"$LEASEHOLD_PARTITION"
exec sleep infinity"#;

pub(crate) struct Group {
    /// In the order of `Version::BOTH`.
    workers: Vec<Process>,
    dir: TempDir,
    settled: Vec<String>,
}

impl Group {
    pub(crate) fn start(rig: &mut Rig) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut group = Self { workers: Vec::new(), dir, settled: Vec::new() };
        for (version, share) in [(Version::Old, PARTITIONS), (Version::New, PARTITIONS / 2)] {
            group.workers.push(group.spawn(rig, version, PARTITIONS));
            group.wait_for_share(version, share);
        }
        group.settled = group.owners();
        group
    }

    pub(crate) fn assert_unchanged(&self) {
        assert_eq!(self.owners(), self.settled, "a partition has moved");
    }

    /// Each worker leaves, is refused with another number of partitions, and joins again.
    pub(crate) fn hand_over(mut self, rig: &mut Rig) {
        for (index, version) in Version::BOTH.into_iter().enumerate() {
            stop(&mut self.workers[index]);
            self.wait_for_share(Version::BOTH[1 - index], PARTITIONS);
            let status = self.spawn(rig, version, PARTITIONS + 1).wait(PATIENCE);
            assert!(!status.expect("it is refused").success(), "{version:?}");
            self.workers[index] = self.spawn(rig, version, PARTITIONS);
            self.wait_for_share(version, PARTITIONS / 2);
        }
        self.workers.iter_mut().for_each(stop);
        assert!(!self.dir.path().join("overlap").exists(), "a partition had two owners");
    }

    fn spawn(&self, rig: &mut Rig, version: Version, partitions: usize) -> Process {
        let mut command = rig.command_line(version);
        command.args(["group", "run", "mixed", &format!("--partitions={partitions}")]);
        command.args(["--", "sh", "-c", WORK, &format!("{version:?}")]).current_dir(&self.dir);
        Process::spawn(command).expect("it starts")
    }

    fn owners(&self) -> Vec<String> {
        let read = |number: usize| fs::read_to_string(self.dir.path().join(number.to_string()));
        (0..PARTITIONS).map(|number| read(number).unwrap_or_default()).collect()
    }

    fn wait_for_share(&self, version: Version, share: usize) {
        let name = format!("{version:?}");
        until(&format!("the {name} worker has {share} partitions"), || {
            self.owners().iter().filter(|owner| owner.starts_with(&name)).count() == share
        });
    }
}

fn stop(worker: &mut Process) {
    worker.signal(Signal::TERM).expect("it runs");
    worker.wait(PATIENCE).expect("it leaves");
}
