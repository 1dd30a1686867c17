//! A program outlives its cluster: the cluster is restored from a backup at the same addresses, under
//! the same name, and the program gets its locks there without a restart.

use std::fs;
use std::time::Duration;

use leasehold::Client;
use leasehold::error::ErrorCode;
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process::POLL;

use super::backup::{alone, expect, restoring};

/// The longest TTL that the cluster allows, so that the restored one grants soon.
const TTL: Duration = Duration::from_secs(5);

#[test]
fn a_program_that_names_its_cluster_follows_it_into_a_restored_one() {
    alone(follow());
}

async fn follow() {
    let spec = Spec::default().flag("ttl-max-s", TTL.as_secs());
    let name = spec.name.clone();
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let config = cluster.client_config().cluster(&name);
    let client = Client::with_config(config).await.expect("connected");
    let refused = client.session(2 * TTL).expect("a session").lock("k").await;
    assert_eq!(refused.map(drop).expect_err("too long").code(), ErrorCode::TTL_OUT_OF_RANGE);
    let session = client.session(TTL).expect("a session");
    let old = session.lock("k").await.expect("granted");

    let backup = cluster.path().join("backup");
    let backup = backup.to_str().expect("a path");
    expect(&cluster.cli(&["backup", "create", backup]), 0, &["written"]);
    let old_id = cluster.status_of(1).expect("a status").cluster;
    cluster.kill_all().expect("killed");
    for id in cluster.ids() {
        fs::remove_dir_all(cluster.data_dir(id)).expect("removed");
    }
    // Without `ttl-max-s` it would be 601 s.
    let words = ["no key is granted for 6 s"];
    expect(&restoring(&cluster, 1, "restore", &["--from", backup]), 0, &words);
    cluster.start_all().expect("ready");
    assert_ne!(cluster.status_of(1).expect("a status").cluster, old_id);

    let deadline = Deadline::after(PATIENCE);
    let new = loop {
        match session.lock("k").wait(PATIENCE).await {
            Ok(guard) => break guard,
            Err(error) => {
                println!("not yet: {error}");
                assert!(!deadline.passed(), "{error}");
                tokio::time::sleep(50 * POLL).await;
            }
        }
    };
    assert!(new.token() > old.token(), "{} after {}", new.token(), old.token());
}
