//! Periodic backups: they are sound, old ones are deleted, a change of leader neither doubles nor ends
//! them, and a failure is reported and overcome.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::Run as _;
use leasehold_harness::process;
use serde_json::Value;

use super::backup::expect;

const EVERY_S: u64 = 4;
const KEEP: usize = 2;

/// Returns the complete periodic backups in a directory, the oldest first.
pub(super) fn backups(dir: &Path) -> Vec<PathBuf> {
    let entries =
        std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("an entry"));
    let is_backup = |path: &PathBuf| {
        let name = path.file_name().expect("a name").to_string_lossy();
        name.starts_with("bench-") && name.ends_with(".backup")
    };
    let mut backups: Vec<_> = entries.map(|entry| entry.path()).filter(is_backup).collect();
    backups.sort();
    backups
}

/// All backups that a directory has had, with the second in which each was begun.
struct Seen<'a> {
    dir: &'a Path,
    begun: BTreeMap<PathBuf, u64>,
}

impl Seen<'_> {
    /// Verifies the backups that are new, and returns the number of all so far.
    fn look(&mut self, cluster: &Cluster) -> usize {
        for path in backups(self.dir) {
            self.begun.entry(path).or_insert_with_key(|path| {
                let mut command = cluster.command_line().expect("the command");
                command.args(["--json", "backup", "verify"]).arg(path);
                let text = expect(&command.run(), 0, &[]);
                let contents: Value = serde_json::from_str(&text).expect("JSON");
                contents["wall_ms"].as_u64().expect("a time") / 1_000
            });
        }
        self.begun.len()
    }

    fn wait_for_next(&mut self, cluster: &Cluster) {
        let before = self.look(cluster);
        until("another backup", || self.look(cluster) > before);
    }
}

fn errors(cluster: &Cluster, id: u64) -> f64 {
    cluster.metric(id, "leasehold_backup_errors_total", "").expect("a page")
}

#[test]
fn periodic_backups_go_on_after_a_change_of_leader_and_after_a_failure() {
    let _slot = process::beside_others();
    let root = tempfile::tempdir().expect("a directory");
    let dir = root.path().join("backups");
    std::fs::create_dir(&dir).expect("created");
    let foreign = dir.join("bench-monday");
    std::fs::write(&foreign, "another's").expect("written");
    let spec = Spec { shards: 2, ..Spec::default() }
        .flag("backup-to", dir.display())
        .flag("backup-every-s", EVERY_S)
        .flag("backup-keep", KEEP);
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let mut seen = Seen { dir: &dir, begun: BTreeMap::new() };

    // The next leader sees the backup that the former one has just made.
    seen.wait_for_next(&cluster);
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    cluster.kill(leader).expect("killed");
    seen.wait_for_next(&cluster);
    cluster.spawn(leader).expect("started again");
    seen.wait_for_next(&cluster);
    until("old backups are deleted", || backups(&dir).len() == KEEP);
    let begun: Vec<u64> = seen.begun.values().copied().collect();
    let is_early = |pair: &[u64]| pair[1] < pair[0] + EVERY_S;
    assert!(!begun.windows(2).any(is_early), "a change of leader doubles backups: {begun:?}");

    // Not by permissions, because the tests may run as root.
    let away = root.path().join("away");
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let newest =
        cluster.metric(leader, "leasehold_last_backup_seconds", "").expect("a page") as u64;
    assert!(begun.last() <= Some(&newest), "{begun:?}, {newest}");
    std::fs::rename(&dir, &away).expect("moved");
    until("a failure is counted", || cluster.ids().any(|id| errors(&cluster, id) > 0.0));
    let reason = format!("{}: No such file", dir.display());
    until("the log says why", || cluster.ids().any(|id| cluster.log(id).contains(&reason)));
    std::fs::rename(&away, &dir).expect("moved back");
    seen.wait_for_next(&cluster);
    assert!(foreign.exists(), "a file of somebody else is gone");
}

#[test]
fn periodic_backups_need_no_rights_of_their_own() {
    let _slot = process::beside_others();
    let dir = tempfile::tempdir().expect("a directory");
    let spec = Spec { shards: 3, ..Spec::default() }
        .flag("backup-to", dir.path().display())
        .flag("backup-every-s", 1);
    let cluster = Cluster::start(spec.secure().expect("keys")).expect("a cluster");
    let leader = |shard| cluster.wait_leader(shard, PATIENCE).expect("a leader");
    // Then one node must ask the others for their shards.
    until("different nodes lead the shards", || leader(1) != leader(0) || leader(2) != leader(0));
    let mut seen = Seen { dir: dir.path(), begun: BTreeMap::new() };
    seen.wait_for_next(&cluster);
    assert!(cluster.ids().all(|id| errors(&cluster, id) == 0.0));
}
