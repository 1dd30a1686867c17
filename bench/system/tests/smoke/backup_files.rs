//! Backups on file systems that lack hard links, or also the rename that does not replace.

use std::fs;

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::deny::deny;
use leasehold_harness::process::beside_others;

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
