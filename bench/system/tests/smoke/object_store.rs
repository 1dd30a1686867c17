//! Backups in an object store that is shared with other programs, or fails as S3 can.

mod mock;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::beside_others;

use self::mock::Store;

fn single() -> Spec {
    Spec { name: "prod".into(), nodes: 1, ..Spec::default() }
}

/// Starts a node that keeps one backup in `locks`, and makes one every second.
fn back_up_beside(foreign: &[&str]) -> (Store, Cluster) {
    let store = Store::start();
    store.state().objects.extend(foreign.iter().map(|name| ((*name).to_owned(), Vec::new())));
    let spec = single().flag("backup-to", "s3://bucket/locks");
    let spec = spec.flag("backup-every-s", 1).flag("backup-keep", 1);
    let mut cluster = Cluster::prepare(spec).expect("directories");
    let mut node = cluster.command(1).expect("a command");
    store.configure(&mut node);
    cluster.spawn_as(1, node).expect("it starts");
    (store, cluster)
}

fn backups(store: &Store) -> Vec<String> {
    store.state().objects.keys().filter(|name| name.ends_with("backup")).cloned().collect()
}

#[test]
fn backups_are_made_and_pruned_beside_objects_with_odd_names() {
    let _slot = beside_others();
    let foreign =
        ["locks//notes", "locks/../notes", "locks/.", "locks/a\tb", "locks/prod-1//notes"];
    let (store, cluster) = back_up_beside(&foreign);
    until("a backup", || !backups(&store).is_empty());
    let first = backups(&store).remove(0);
    until("it is pruned", || !backups(&store).contains(&first));
    assert!(foreign.iter().all(|name| store.state().objects.contains_key(*name)));
    assert!(!cluster.log(1).contains("was not removed"), "{}", cluster.log(1));
}

#[test]
fn backups_go_on_if_they_cannot_be_listed() {
    let _slot = beside_others();
    let (store, cluster) = back_up_beside(&["locks/prod-\tnotes"]);
    until("two backups", || backups(&store).len() >= 2);
    until("the log names the object", || {
        let names_it = |line: &str| line.contains("was not removed") && line.contains("notes");
        cluster.log(1).lines().any(names_it)
    });
}

#[test]
fn a_copy_that_fails_inside_an_answer_of_200_is_repeated() {
    let _slot = beside_others();
    let (store, cluster) = (Store::start(), Cluster::start(single()).expect("a cluster"));
    let create = |name: &str| {
        let mut command = cluster.command_line().expect("it is built");
        store.configure(&mut command);
        command.args(["backup", "create", &format!("s3://bucket/{name}")]);
        command
    };
    // The first of two copies only tests whether the store refuses to overwrite.
    store.state().copy_fails = [true, false, true].into();
    create("monday").succeeds();
    assert!(store.state().copy_fails.is_empty());

    store.state().copy_fails = [true; 100].into();
    let text = create("tuesday").exits(125).text();
    assert!(text.contains("the store did not copy it in 3 attempts"), "{text}");
    assert_eq!(store.state().objects.keys().collect::<Vec<_>>(), ["monday"]);
    assert!(store.state().uploads.is_empty());
}
