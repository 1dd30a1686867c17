//! `Guard::wanted` against real clusters.

use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::watch::{WatchFrom, WatchTarget};
use leasehold::{Client, Config, ErrorKind, Guard, Session, blocking};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec, token_hash};
use rustix::process::Signal;
use tokio::time::timeout;

use crate::eventually;

const TTL: Duration = Duration::from_secs(300);
const MOMENT: Duration = Duration::from_millis(50);

fn one_node() -> Cluster {
    Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster")
}

fn session(client: &Client) -> Session {
    client.session(TTL).expect("valid")
}

async fn soon<F: IntoFuture>(future: F) -> F::Output {
    timeout(PATIENCE, future).await.expect("it resolves")
}

async fn assert_unwanted(guard: &Guard) {
    let outcome = timeout(MOMENT, guard.wanted()).await;
    assert!(outcome.is_err() && !guard.is_wanted(), "{}: {outcome:?}", guard.key());
}

fn watches(cluster: &Cluster, id: u64) -> usize {
    cluster.metric(id, "leasehold_watches", "").unwrap_or(0.0) as usize
}

async fn until_watches(cluster: &Cluster, count: usize) {
    let all = || cluster.ids().map(|id| watches(cluster, id)).sum::<usize>();
    eventually(&format!("{count} watches"), async || all() == count).await;
}

async fn until_queued(client: &Client, key: &str) {
    let waiters = async || client.get(key).await.map_or(0, |read| read.info.waiters_total);
    eventually("a waiter", async || waiters().await > 0).await;
}

async fn keep(session: &Session, count: usize) -> Vec<Guard> {
    let requests: Vec<_> = (0..count).map(|n| session.lock(format!("k{n}")).begin()).collect();
    let mut guards = Vec::new();
    for request in requests {
        guards.push(request.await.expect("free"));
    }
    assert!(!guards.iter().any(Guard::is_wanted));
    guards
}

#[tokio::test]
async fn waiters_and_requests_count_before_and_after_the_listening_begins() {
    let cluster = one_node();
    let (client, other) = (cluster.client().await, cluster.client().await);
    let (holder, rival) = (session(&client), session(&other));
    for listens_first in [false, true] {
        let lock = async |key| holder.lock(key).await.unwrap();
        let guards = [lock("queued").await, lock("asked").await, lock("local").await];
        for guard in guards.iter().filter(|_| listens_first) {
            assert_unwanted(guard).await;
        }
        let waiter = rival.lock("queued").begin();
        until_queued(&other, "queued").await;
        other.request_release("asked", guards[1].token(), "test", TTL).await.unwrap();
        let local = holder.lock("local").begin();
        for guard in guards {
            soon(guard.wanted()).await.unwrap();
            assert!(guard.is_wanted());
        }
        assert_unwanted(&soon(waiter).await.unwrap()).await;
        assert_unwanted(&soon(local).await.unwrap()).await;
    }
    until_watches(&cluster, 0).await;
}

#[tokio::test]
async fn only_those_who_have_to_wait_count() {
    let cluster = one_node();
    let client = cluster.client().await;
    let (holder, rival, third) = (session(&client), session(&client), session(&client));
    let shared = holder.lock("shared").shared().await.unwrap();
    assert_unwanted(&shared).await;
    let reader = rival.lock("shared").shared().await.unwrap();
    client.request_release("shared", reader.token(), "test", TTL).await.unwrap();
    reader.release().await.unwrap();
    shared.upgrade().await.unwrap();
    holder.lock("shared").reentrant().await.unwrap().release().await.unwrap();
    rival.lock("shared").no_wait().await.unwrap_err();
    assert_unwanted(&shared).await;
    client.request_release("shared", shared.token(), "test", TTL).await.unwrap();
    soon(shared.wanted()).await.unwrap();

    let first = holder.lock("pool").permits(1, 2).await.unwrap();
    assert_unwanted(&first).await;
    let second = rival.lock("pool").permits(1, 2).with_own_ttl(TTL).await.unwrap();
    assert_unwanted(&first).await;
    let _waiter = third.lock("pool").permits(1, 2).begin();
    soon(first.wanted()).await.unwrap();
    soon(second.wanted()).await.unwrap();

    let both = holder.lock_all(["a", "b"]).await.unwrap();
    assert!(timeout(MOMENT, both.wanted()).await.is_err() && !both.is_wanted());
    let _waiter = rival.lock("b").begin();
    soon(both.wanted()).await.unwrap();
    assert!(both.is_wanted());
    until_watches(&cluster, 0).await;
}

#[tokio::test]
async fn a_holder_beyond_the_first_page_finds_its_request() {
    let cluster = one_node();
    let client = cluster.client().await;
    let read = || session(&client).lock("k").shared().begin();
    let mut readers = Vec::new();
    for request in std::array::from_fn::<_, 256, _>(|_| read()) {
        readers.push(request.await.unwrap());
    }
    let (asked, other) = (read().await.unwrap(), read().await.unwrap());
    client.request_release("k", asked.token(), "test", TTL).await.unwrap();
    soon(asked.wanted()).await.unwrap();
    assert_unwanted(&other).await;
    let _writer = session(&client).lock("k").begin();
    soon(other.wanted()).await.unwrap();
}

#[tokio::test]
async fn the_end_of_the_hold_ends_the_listening() {
    let cluster = one_node();
    let client = cluster.client().await;
    let [released, forced, closed] = keep(&session(&client), 3).await.try_into().unwrap();
    until_watches(&cluster, 3).await;
    let listener = tokio::spawn(released.wanted());
    released.release().await.unwrap();
    assert_eq!(soon(listener).await.unwrap().unwrap_err().kind(), ErrorKind::Lost);
    client.admin().force_release("k1", forced.token(), "test").immediately().await.unwrap();
    assert_eq!(soon(forced.wanted()).await.unwrap_err().kind(), ErrorKind::Lost);
    let listener = tokio::spawn(closed.wanted());
    client.close().await.unwrap();
    assert_eq!(soon(listener).await.unwrap().unwrap_err().kind(), ErrorKind::Lost);
    until_watches(&cluster, 0).await;
    assert!(forced.is_wanted() && closed.is_wanted());
}

#[tokio::test]
async fn a_lock_that_cannot_be_watched_counts_as_wanted() {
    const TOKEN: &str = "the-access-token-of-the-red-tenant";
    let hash = token_hash(TOKEN);
    let rules = |keys| format!("[red]\nlock = [{keys}]\nwatches = 1\ntoken-sha256 = '{hash}'");
    let spec = Spec { nodes: 1, permissions: Some(rules("'a', 'b'")), ..Spec::default() };
    let mut cluster = Cluster::start(spec).unwrap();
    let config = Config::new(&cluster.endpoint_list()).unwrap().access_token(TOKEN).unwrap();
    let holder = session(&Client::with_config(config).await.unwrap());
    let (first, second) = (holder.lock("a").await.unwrap(), holder.lock("b").await.unwrap());
    assert_unwanted(&first).await;
    until_watches(&cluster, 1).await;
    assert_eq!(soon(second.wanted()).await.unwrap_err().code(), ErrorCode::WATCHES_FULL);
    cluster.write_permissions(&rules("'b'")).unwrap();
    cluster.signal(1, Signal::HUP).unwrap();
    assert_eq!(soon(first.wanted()).await.unwrap_err().code(), ErrorCode::PERMISSION_DENIED);
    assert!(first.is_wanted() && second.is_wanted());
    first.release().await.unwrap();
}

#[test]
fn a_thread_waits_until_its_lock_is_wanted() {
    let cluster = one_node();
    let client = blocking::Client::connect(&cluster.endpoint_list()).unwrap();
    let guard = client.session(TTL).unwrap().lock("k").acquire().unwrap();
    assert!(!guard.wait_wanted(MOMENT).unwrap() && !guard.is_wanted());
    let _waiter = session(client.as_async()).lock("k").begin();
    assert!(guard.wait_wanted(PATIENCE).unwrap() && guard.is_wanted());
    assert!(guard.wait_wanted(Duration::ZERO).unwrap());
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_a_lagging_node_does_not_show_the_holder_its_own_wait() {
    let cluster = Cluster::start(Spec { proxied_peers: true, ..Spec::default() }).unwrap();
    let leader = cluster.wait_leader(0, PATIENCE).unwrap();
    // Watches share a connection. This one ties the client's watches to a follower.
    let (client, _watch, follower) = loop {
        until_watches(&cluster, 0).await;
        let client = cluster.client().await;
        let watch = client.watch(WatchTarget::key("other"), WatchFrom::Now).unwrap();
        until_watches(&cluster, 1).await;
        if let Some(id) = cluster.ids().find(|id| *id != leader && watches(&cluster, *id) == 1) {
            break (client, watch, id);
        }
    };
    let former = session(&client).lock("k").await.unwrap();
    cluster.links().isolate(follower);
    let waiter = session(&client).lock("k").patient().begin();
    until_queued(&client, "k").await;
    drop(former);
    let guard = soon(waiter).await.unwrap();
    assert_unwanted(&guard).await;
    cluster.links().heal();
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_unwanted(&guard).await;
    let _waiter = session(&client).lock("k").patient().begin();
    soon(guard.wanted()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn slow_a_thousand_kept_locks_outlast_failures() {
    let spec = Spec { shards: 2, proxied_clients: true, ..Spec::default() };
    let mut cluster = Cluster::start(spec).unwrap();
    let (holder, rival) = (session(&cluster.client().await), session(&cluster.client().await));
    let mut guards = keep(&holder, 1000).await;
    until_watches(&cluster, 1000).await;
    let mut take_some = async || {
        let taken = guards.split_off(guards.len() - 200);
        let waiters: Vec<_> =
            taken.iter().map(|it| rival.lock(it.key()).patient().begin()).collect();
        for guard in taken {
            soon(guard.wanted()).await.unwrap();
        }
        for waiter in waiters {
            drop(soon(waiter).await.unwrap());
        }
        assert!(!guards.iter().any(Guard::is_wanted));
    };
    for proxy in cluster.links().clients() {
        proxy.reset_all();
    }
    take_some().await;
    let leader = cluster.wait_leader(0, PATIENCE).unwrap();
    cluster.kill(leader).unwrap();
    take_some().await;
    cluster.revive(leader).unwrap();
    let busiest = cluster.ids().max_by_key(|id| watches(&cluster, *id)).unwrap();
    cluster.signal(busiest, Signal::STOP).unwrap();
    take_some().await;
    cluster.kill_all().unwrap();
    cluster.start_all().unwrap();
    take_some().await;
    drop(guards);
    until_watches(&cluster, 0).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_kept_locks_have_a_limit_apart_from_other_watches() {
    let cluster = one_node();
    let client = cluster.client().await;
    let _guards = keep(&session(&client), 2048).await;
    until_watches(&cluster, 2048).await;
    let extra = session(&client).lock("extra").await.unwrap();
    assert_eq!(soon(extra.wanted()).await.unwrap_err().code(), ErrorCode::WATCHES_FULL);
    let watch = || client.watch(WatchTarget::key("other"), WatchFrom::Now).ok();
    let _watches: Vec<_> = std::iter::from_fn(watch).take(2000).collect();
    until_watches(&cluster, 2048 + 1024).await;
}
