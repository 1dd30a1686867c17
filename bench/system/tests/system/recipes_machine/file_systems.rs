//! A single node on real file systems: bytes written per commit, SIGKILL under load, a full disk.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;

use leasehold_harness::bare::{self, LIMIT};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::mounts::may_mount;
use leasehold_harness::process::{self, Process};
use leasehold_harness::skip;
use leasehold_harness::wire::Wire;
use leasehold_protocol::command::Command as Asked;
use leasehold_protocol::ids::{Mode, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use rustix::fs::{FallocateFlags, fallocate};

const STORAGE_FAILED: i32 = 8;
const COMMITS: usize = 200;

/// A file system on a loop device, in the mount namespace of a process that ends when this is
/// dropped.
struct Mounted {
    _holder: Process,
    /// The mount point, as other processes reach it.
    path: PathBuf,
    device: String,
}

impl Mounted {
    /// Returns `None`, and says so, if the kernel lacks the file system or loop devices.
    fn new(dir: &Path, kind: &str, overlay: bool) -> Option<Self> {
        let top = if overlay {
            "mkdir mnt/l mnt/u mnt/w; mount -t overlay -o lowerdir=mnt/l,upperdir=mnt/u,workdir=mnt/w none top"
        } else {
            "mount --bind mnt top"
        };
        // The usual size of blocks; ext4 chooses a smaller one for so small a disk.
        let options = if kind == "ext4" { "-b 4096" } else { "" };
        let script = format!(
            "set -e; truncate -s 320M image; mkfs.{kind} -q {options} image >&2; mkdir mnt top
             mount -t {kind} -o loop image mnt || {{ echo none; exit; }}
             {top}; basename $(losetup -nO NAME -j image); exec sleep infinity"
        );
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &script]).current_dir(dir).stdout(Stdio::piped());
        let mut holder = Process::spawn(command).expect("it starts");
        let said = BufReader::new(holder.child().stdout.take().expect("piped")).lines().next();
        let device = said.expect("the file system is made").expect("text");
        if device == "none" {
            skip::skipped(&format!("this kernel cannot mount {kind} on a loop device"));
            return None;
        }
        let path = format!("/proc/{}/cwd/top", holder.pid()).into();
        Some(Self { _holder: holder, path, device })
    }

    fn written_bytes(&self) -> usize {
        let stat =
            fs::read_to_string(format!("/sys/block/{}/stat", self.device)).expect("counters");
        let sectors = stat.split_whitespace().nth(6).expect("sectors written");
        sectors.parse::<usize>().expect("a number") * 512
    }

    /// Takes all free space, and returns the file that has it.
    fn fill(&self) -> PathBuf {
        let path = self.path.join("filler");
        let (file, mut len) = (File::create(&path).expect("created"), 0);
        for piece in [16 << 20, 1 << 20, 64 << 10, 4 << 10] {
            while fallocate(&file, FallocateFlags::empty(), len, piece).is_ok() {
                len += piece;
            }
        }
        path
    }
}

/// Acquires one new key after the other, until the node fails or the session has all that it may.
fn grants(
    mut wire: Wire,
    prefix: String,
    value_len: usize,
) -> impl Iterator<Item = (String, Token)> {
    let mut lease = bare::open_lease(&mut wire, 600_000);
    (1..).step_by(3).map_while(move |number| {
        let key = format!("{prefix}/{number}");
        lease.floor = number - 1;
        let acquire = Asked::Acquire {
            caller: lease.caller(number),
            key: key.clone().into_bytes(),
            mode: Mode::EXCLUSIVE,
            own: None,
            value: vec![b'v'; value_len],
            wait_ms: 0,
        };
        match wire.call(&bare::command(acquire), LIMIT) {
            Ok(Reply::Outcome(OutcomeReply { outcome: Outcome::Granted(grant), .. })) => {
                Some((key, grant.token))
            }
            _ => None,
        }
    })
}

fn check(kind: &str, overlay: bool, writes: &str, bytes_max: usize) {
    let _slot = process::beside_others();
    if !may_mount() || !skip::installed(&["losetup", &format!("mkfs.{kind}")]) {
        return;
    }
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("wal-segment-mib", 8);
    let mut cluster = Cluster::prepare(spec).expect("directories");
    let Some(disk) = Mounted::new(cluster.path(), kind, overlay) else { return };
    fs::create_dir(disk.path.join("data")).expect("made");
    std::os::unix::fs::symlink(disk.path.join("data"), cluster.data_dir(1)).expect("linked");
    let start = |cluster: &mut Cluster, held: &[(String, Token)]| {
        cluster.revive(1).expect("ready");
        let mut wire = bare::connect(cluster.addresses(1).client);
        for (key, token) in held {
            assert_eq!(bare::key(&mut wire, key).holders[0].token, *token, "{key}");
        }
        wire
    };

    let mut load = grants(start(&mut cluster, &[]), "counted".into(), 0);
    // The least of several rounds, because the node creates its next segments meanwhile.
    let mut held = Vec::new();
    let mut bytes = usize::MAX;
    bare::until("the disk is quiet", || {
        let before = disk.written_bytes();
        held.extend(load.by_ref().take(COMMITS / 4));
        bytes = bytes.min((disk.written_bytes() - before) / (COMMITS / 4));
        held.len() >= COMMITS && bytes <= bytes_max
    });
    println!("{kind}, overlay {overlay}: {bytes} bytes per commit");
    assert!(bytes >= 4096, "commits reach the device");
    assert!(cluster.log(1).contains(&format!("writes={writes}")), "{}", cluster.log(1));

    for round in 0..3 {
        let (sender, granted) = channel();
        let wire = bare::connect(cluster.addresses(1).client);
        let load =
            move || grants(wire, format!("killed-{round}"), 0).try_for_each(|it| sender.send(it));
        let load = std::thread::spawn(load);
        held.extend(granted.iter().take(40));
        assert!(!load.is_finished(), "the load goes on");
        cluster.kill(1).expect("killed");
        held.extend(granted);
        load.join().expect("no panic").expect("all grants were passed on");
        start(&mut cluster, &held);
    }

    // Where stores need no space, the node first uses up the segments that it has.
    let load =
        |part| grants(bare::connect(cluster.addresses(1).client), format!("full-{part}"), 4000);
    let loads: Vec<_> = (0..3).map(load).collect();
    let filler = disk.fill();
    held.extend(loads.into_iter().flatten());
    bare::until("it exits, or refuses new locks", || {
        !cluster.is_running(1).expect("a child") || cluster.log(1).contains("new locks are refused")
    });
    if cluster.is_running(1).expect("a child") {
        cluster.kill(1).expect("killed");
    } else {
        let status = cluster.wait_exit(1, PATIENCE).expect("it has ended");
        assert_eq!(status.code(), Some(STORAGE_FAILED), "{}", cluster.log(1));
    }
    let log = cluster.log(1);
    assert!(log.contains("No space left") && !log.contains("SIGBUS"), "{log}");
    println!("{kind}, overlay {overlay}: {}", log.lines().last().unwrap_or_default());
    fs::remove_file(filler).expect("removed");
    rustix::fs::syncfs(File::open(&disk.path).expect("opened")).expect("the space is free");
    start(&mut cluster, &held);
}

#[test]
fn ext4_keeps_every_grant() {
    check("ext4", false, "mmap", 32 << 10);
}

#[test]
fn xfs_keeps_every_grant() {
    check("xfs", false, "mmap", 32 << 10);
}

#[test]
fn btrfs_keeps_every_grant() {
    check("btrfs", false, "pwrite", 256 << 10);
}

#[test]
fn an_overlay_keeps_every_grant() {
    check("ext4", true, "pwrite", 32 << 10);
}
