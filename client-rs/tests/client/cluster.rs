//! The library against a real cluster: three `leaseholdd` processes.

use std::time::Duration;

use leasehold::admin::Role;
use leasehold::election::Observed;
use leasehold::ids::ShardId;
use leasehold::lock::Mode;
use leasehold::{Client, ErrorKind, HoldState};
use leasehold_harness::bare::calm;
use leasehold_harness::cluster::{Cluster, Spec};

const TTL: Duration = Duration::from_secs(30);

/// The node that leads shard 0.
async fn leader(client: &Client) -> u64 {
    for _ in 0..200 {
        let status = client.admin().status().await.expect("readable");
        let leads = |shard: &leasehold::admin::ShardStatus| shard.role == Role::Leader;
        if let Some(node) =
            status.nodes.iter().find(|node| node.reachable && node.shards.iter().any(leads))
        {
            return node.node.0;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("no leader");
}

async fn until_waiting(client: &Client, key: &str, waiters: usize) {
    for _ in 0..400 {
        let read = client.get(key).await.expect("readable");
        if read.info.waiters.len() == waiters {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{key} never had {waiters} waiters");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_handed_over_with_a_higher_token() {
    let cluster = Cluster::start(Spec::default()).expect("a cluster");
    let (one, two) = (cluster.client().await, cluster.client().await);
    let (first, second) = (one.session(TTL).expect("valid"), two.session(TTL).expect("valid"));
    let guard = first.lock("jobs/a").value("one").await.expect("free");
    let refused = second.lock("jobs/a").no_wait().await.expect_err("held");
    assert!(refused.kind() == ErrorKind::Held && refused.holder() == Some(guard.token()));
    let waiting = tokio::spawn(async move { second.lock("jobs/a").await });
    until_waiting(&one, "jobs/a", 1).await;
    let token = guard.token();
    guard.release().await.expect("held");
    let next = waiting.await.expect("no panic").expect("granted");
    assert!(next.token() > token);
    next.release().await.expect("held");
    first.close().await.expect("confirmed");
    assert!(one.get("jobs/a").await.expect("readable").info.holders.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_and_waits_survive_a_moved_leader() {
    let cluster = Cluster::start(calm()).expect("a cluster");
    let (one, two) = (cluster.client().await, cluster.client().await);
    let (first, second) = (one.session(TTL).expect("valid"), two.session(TTL).expect("valid"));
    let guard = first.lock("k").await.expect("free");
    let waiting = tokio::spawn(async move { second.lock("k").await });
    until_waiting(&one, "k", 1).await;
    for _ in 0..3 {
        let before = leader(&one).await;
        one.admin().transfer_leader(ShardId(0), None).await.expect("moved");
        let mut moved = false;
        for _ in 0..100 {
            moved = leader(&one).await != before;
            if moved {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(moved, "another node leads");
        guard.renew().await.expect("the lease lives");
        assert_eq!(guard.state(), HoldState::Held);
        until_waiting(&one, "k", 1).await;
    }
    let token = guard.token();
    guard.release().await.expect("held");
    assert!(waiting.await.expect("no panic").expect("granted").token() > token);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_costs_no_hold_no_wait_and_no_session() {
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    let (one, two) = (cluster.client().await, cluster.client().await);
    let (first, second) = (one.session(TTL).expect("valid"), two.session(TTL).expect("valid"));
    let guard = first.lock("k").await.expect("free");
    let waiting = tokio::spawn({
        let second = second.clone();
        async move { second.lock("k").await }
    });
    until_waiting(&one, "k", 1).await;
    let victim = leader(&one).await;
    cluster.kill(victim).expect("killed");
    // Everything continues: another key is granted, the hold is renewed, the wait is granted.
    let other = second.lock("other").await.expect("granted by the next leader");
    let renewed = guard.renew().await.expect("the lease lives");
    assert!(renewed > TTL / 2);
    assert_eq!(guard.state(), HoldState::Held);
    let token = guard.token();
    guard.release().await.expect("held");
    let next = waiting.await.expect("no panic").expect("granted");
    assert!(next.token() > token);
    assert_eq!(other.state(), HoldState::Held);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn modes_several_keys_and_an_election_outlive_a_killed_leader() {
    let mut cluster = Cluster::start(calm()).expect("a cluster");
    let (one, two) = (cluster.client().await, cluster.client().await);
    let (first, second) = (one.session(TTL).expect("valid"), two.session(TTL).expect("valid"));
    let reader = first.lock("rw").shared().await.expect("free");
    let permits = first.lock("s").permits(2, 3).await.expect("free");
    let other = second.lock("s").permits(1, 3).await.expect("one is left");
    let several = first.lock_all(["{t}a", "{t}b"]).await.expect("free");
    let election = two.election("e");
    let mut observation = election.observe().expect("accepted");
    assert_eq!(told(&mut observation).await, Observed::Vacant);
    let leads = one.election("e").campaign(&first, "one").await.expect("nobody else");
    let Observed::Leader(seen) = told(&mut observation).await else { panic!("it leads") };
    assert_eq!(seen.token, leads.token());
    let mut requests = leads.release_requests().expect("accepted");
    let all = {
        let second = second.clone();
        tokio::spawn(async move { second.lock_all(["{t}b", "{t}a"]).await })
    };
    until_waiting(&one, "{t}a", 1).await;

    cluster.kill(leader(&one).await).expect("killed");
    let token = reader.upgrade().await.expect("nobody else reads");
    assert_eq!((reader.token(), reader.mode()), (token, Mode::EXCLUSIVE));
    reader.downgrade().await.expect("held");
    assert_eq!(second.lock("rw").shared().await.expect("let in").mode(), Mode::SHARED);
    assert_eq!(permits.slots().await.expect("held"), [0, 1]);
    assert_eq!(other.slots().await.expect("held"), [2]);
    leads.proclaim("two").await.expect("leads");
    loop {
        match told(&mut observation).await {
            Observed::Leader(seen) if seen.value == b"two" => break,
            Observed::Vacant => panic!("it leads all the time"),
            _ => {}
        }
    }
    let within = Duration::from_secs(1);
    two.request_release("e", leads.token(), "a deploy", within).await.expect("it leads");
    assert_eq!(requests.next().await.expect("it leads").expect("told").why, "a deploy");
    several.release().await.expect("held");
    let all = all.await.expect("no panic").expect("granted");
    assert_eq!(all.holds().len(), 2);
    leads.resign().await.expect("led");
    while told(&mut observation).await != Observed::Vacant {}
    first.close().await.expect("confirmed");
}

async fn told(observation: &mut leasehold::election::Observation) -> Observed {
    observation.next().await.expect("it goes on").expect("it is told")
}
