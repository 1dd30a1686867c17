//! A client follows the file with its access token.

use std::fs;
use std::process::Command;
use std::time::Duration;

use leasehold::{Client, Config};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec, token_hash};

use crate::eventually;

const OLD: &str = "the-old-access-token-of-the-red-tenant";
const NEW: &str = "the-new-access-token-of-the-red-tenant";

#[tokio::test(flavor = "multi_thread")]
async fn a_spoilt_file_costs_nothing_and_a_new_token_is_used_unasked() {
    // Two names show which token is in use.
    let entry = |(name, token)| {
        format!("[{name}]\nlock = ['k']\nconnections = 2\ntoken-sha256 = '{}'\n", token_hash(token))
    };
    let permissions = Some([("old", OLD), ("new", NEW)].map(entry).concat());
    let mut cluster = Cluster::start(Spec { nodes: 1, permissions, ..Spec::default() }).unwrap();
    let file = cluster.path().join("token");
    fs::write(&file, OLD).unwrap();
    let config = Config::new(&cluster.endpoint_list()).unwrap().access_token_file(&file).unwrap();
    let client = Client::with_config(config).await.unwrap();
    let name = async || client.who_am_i().await.unwrap().name;
    let session = || client.session(Duration::from_mins(10)).unwrap();
    let (holder, first, second) = (session(), session(), session());
    let guard = holder.lock("k").await.unwrap();

    for content in [None, Some(""), Some(&NEW[..34])] {
        content.map_or_else(|| fs::remove_file(&file), |text| fs::write(&file, text)).unwrap();
        cluster.kill(1).unwrap();
        cluster.spawn(1).unwrap();
        cluster.wait_ready(PATIENCE).unwrap();
        assert_eq!(name().await, "old", "{content:?}");
    }

    let mut waits = Vec::new();
    for (count, session) in (1..).zip([&first, &second]) {
        waits.push(tokio::spawn(session.lock("k").patient().into_future()));
        let waits = async || client.get("k").await.unwrap().info.waiters.len() == count;
        eventually("it waits", waits).await;
    }
    fs::write(&file, NEW).unwrap();
    eventually("it uses the new token", async || name().await == "new").await;
    guard.release().await.unwrap();
    for wait in waits {
        tokio::time::timeout(PATIENCE, wait)
            .await
            .unwrap()
            .unwrap()
            .unwrap()
            .release()
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_reading_that_hangs_does_not_hold_up_later_clients() {
    let entry = |(name, token)| format!("[{name}]\ntoken-sha256 = '{}'\n", token_hash(token));
    let permissions = Some([("old", OLD), ("new", NEW)].map(entry).concat());
    let cluster = Cluster::start(Spec { nodes: 1, permissions, ..Spec::default() }).unwrap();
    let [file, fifo] = ["token", "fifo"].map(|name| cluster.path().join(name));
    fs::write(&file, OLD).unwrap();
    let config = Config::new(&cluster.endpoint_list()).unwrap().access_token_file(&file).unwrap();
    let _earlier = Client::with_config(config.clone()).await.unwrap();

    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    fs::rename(&fifo, &file).unwrap();
    // This returns once the library has opened the file, and then the library waits for its end.
    let path = file.clone();
    let _writer = tokio::task::spawn_blocking(|| fs::File::create(path)).await.unwrap().unwrap();
    fs::remove_file(&file).unwrap();
    fs::write(&file, OLD).unwrap();
    // Longer than a connection waits for its files.
    tokio::time::sleep(Duration::from_millis(500)).await;

    let later = Client::with_config(config).await.unwrap();
    fs::write(&file, NEW).unwrap();
    eventually("it uses the new token", async || later.who_am_i().await.unwrap().name == "new")
        .await;
}
