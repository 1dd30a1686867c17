//! Backups as files: on file systems with few features, after an interruption, and from a damaged survivor.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::ExitStatusExt as _;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::deny::deny;
use leasehold_harness::process::{Process, beside_others};
use rustix::process::Signal;

use crate::init::{ended, files, leaseholdd};

#[test]
fn a_backup_needs_no_hard_link_and_replaces_nothing() {
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster");
    let (link, rename) = ((libc::SYS_linkat, libc::EPERM), (libc::SYS_renameat2, libc::EINVAL));
    for missing in [&[link][..], &[link, rename]] {
        let dir = tempfile::tempdir().expect("a directory");
        let backup = |verb: &str, name: &str| {
            let mut command = cluster.command_line().expect("it is built");
            for &(call, errno) in missing {
                deny(&mut command, call, errno);
            }
            command.args(["backup", verb, name]).current_dir(&dir).output().expect("it runs")
        };
        for verb in ["create", "verify"] {
            let output = backup(verb, "new");
            assert!(output.status.success(), "{missing:?}: {output:?}");
        }
        // A dangling link passes the first check, like a file that appears during the backup.
        let taken = dir.path().join("taken");
        std::os::unix::fs::symlink("nowhere", &taken).expect("a link");
        let output = backup("create", "taken");
        assert!(String::from_utf8_lossy(&output.stderr).contains("exists"), "{output:?}");
        assert!(taken.is_symlink());
        assert_eq!(fs::read_dir(&dir).expect("readable").count(), 2, "a draft is left");
    }
}

#[test]
fn an_interrupted_backup_leaves_no_draft() {
    let _slot = beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    // Without a quorum, the backup begins and then waits.
    for node in [2, 3] {
        cluster.kill(node).expect("it ends");
    }
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = cluster.command_line().expect("it is built");
    command.args(["backup", "create", "slow", "--timeout", "5m"]).current_dir(&dir);
    let mut backup = Process::spawn(command).expect("it starts");
    until("it has a draft", || !files(dir.path()).is_empty());
    backup.signal(Signal::TERM).expect("it runs");
    assert_eq!(backup.wait(PATIENCE).expect("it ends").signal(), Some(libc::SIGTERM));
    assert!(files(dir.path()).is_empty());
}

#[test]
fn salvage_says_to_keep_a_damaged_survivor() {
    let _slot = beside_others();
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("wal-segment-mib", 8);
    let mut cluster = Cluster::start(spec).expect("a cluster");
    for _ in 0..5 {
        assert!(cluster.cli(&["lock", "key", "--", "true"]).status.success());
    }
    cluster.terminate(1, PATIENCE).expect("it ends");
    let assert_advice = |damage: &str| {
        let (code, said) =
            ended(leaseholdd(&cluster.data_dir(1), "salvage --from-data . --to ../b"));
        let is_right = said.contains("Keep this directory") && said.contains("newest backup");
        assert!(code != 0 && is_right && !said.contains("away"), "{damage}: {said}");
    };
    let core = cluster.data_dir(1).join("core-0");
    let is_used = |bytes: &[u8]| bytes.len() > 1 << 20 && bytes.iter().any(|byte| *byte != 0);
    let (log, _) = files(&core).into_iter().find(|(_, bytes)| is_used(bytes)).expect("a segment");
    let log = fs::OpenOptions::new().write(true).open(log).expect("writable");
    log.write_all_at(&[0x55; 512], 4096).expect("written");
    assert_advice("a sector");
    log.set_len(5000).expect("cut");
    assert_advice("cut short");
    fs::remove_dir_all(core).expect("removed");
    assert_advice("no log");
}
