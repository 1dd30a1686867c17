//! Interrupted work is followed by its lock-delay, also if its session lives on.

use std::future::pending;
use std::time::Duration;

use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, Spec};

const TTL: Duration = Duration::from_secs(60);
const DELAY: Duration = Duration::from_secs(1);

#[tokio::test]
async fn a_panic_and_the_end_of_a_grace_keep_the_next_holder_waiting() {
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).unwrap();
    let client = cluster.client().await;
    let (lasting, next) = (client.session(TTL).unwrap(), client.session(TTL).unwrap());
    let kept = lasting.lock("kept").await.unwrap();
    let guards = [
        lasting.lock("lasting").lock_delay(DELAY).await.unwrap(),
        client.session(TTL).unwrap().lock("dropped").lock_delay(DELAY).await.unwrap(),
        lasting.lock("own").with_own_ttl(TTL).lock_delay(DELAY).await.unwrap(),
    ];
    let group = client.group("g", 1).grace(Duration::from_millis(100)).lock_delay(DELAY);
    let mut worker = group.join().await.unwrap();
    let stubborn = worker.next().await.unwrap().unwrap();

    let earliest = Deadline::after(DELAY);
    let work = tokio::spawn(async move {
        let _guards = guards;
        std::panic::resume_unwind(Box::new("the work fails"));
    });
    work.await.unwrap_err();
    let take = async |key| {
        drop(next.lock(key).wait(TTL / 2).await.unwrap());
        assert!(earliest.passed(), "{key} was free too early");
    };
    tokio::join!(take("lasting"), take("dropped"), take("own"), take(stubborn.key()));
    kept.release().await.expect("the session lives on");
}

// The worker renews while the test's thread waits for a command.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_forced_hold_keeps_its_lock_delay_when_its_session_is_closed_after_the_loss() {
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).unwrap();
    let client = cluster.client().await;
    let session = client.session(Duration::from_secs(3)).unwrap();
    let guard = session.lock("k").lock_delay(TTL).await.unwrap();
    let mut force = cluster.command_line().unwrap();
    let output = force.args(["force-release", "k", "--yes", "--reason", "test"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    guard.lost().await;
    session.close().await.unwrap();
    crate::eventually("a delay", async || client.get("k").await.unwrap().info.delays.len() == 1)
        .await;
}

#[tokio::test]
async fn work_that_is_dropped_unfinished_is_followed_by_its_lock_delay() {
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).unwrap();
    let client = cluster.client().await;
    let lock = |key| client.session(TTL).unwrap().lock(key).lock_delay(TTL);
    lock("finished").run(|_| async {}).await.unwrap();
    let (started, mut keys) = tokio::sync::mpsc::unbounded_channel();
    let locked = lock("unfinished").run(|_| {
        started.send("unfinished".to_owned()).unwrap();
        pending::<()>()
    });
    let grouped = client.group("g", 1).lock_delay(TTL).run_until(pending(), |partition| {
        let started = started.clone();
        async move {
            started.send(partition.key().to_owned()).unwrap();
            pending::<Result<(), leasehold::Error>>().await
        }
    });
    let interrupted = tokio::select! {
        ended = async { tokio::join!(locked, grouped) } => panic!("{ended:?}"),
        both = async { [keys.recv().await.unwrap(), keys.recv().await.unwrap()] } => both,
    };
    client.clone().close().await.unwrap();
    for key in interrupted {
        crate::eventually(&key, async || client.get(&*key).await.unwrap().info.delays.len() == 1)
            .await;
    }
    assert!(client.get("finished").await.unwrap().info.delays.is_empty());
}

#[tokio::test]
async fn an_abandoned_leadership_delays_the_next_election() {
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).unwrap();
    let client = cluster.client().await;
    let election = client.election("primary");
    let campaign = || election.campaign(&client.session(TTL).unwrap(), "").lock_delay(DELAY);
    let leadership = campaign().await.unwrap();
    let ended = leadership.ended();
    let earliest = Deadline::after(DELAY);
    leadership.abandon();
    ended.await;
    drop(campaign().wait(TTL / 2).await.unwrap());
    assert!(earliest.passed());
}

#[test]
fn a_blocking_holder_hears_a_release_request_and_abandons_its_lock() {
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).unwrap();
    let client = leasehold::blocking::Client::with_config(cluster.client_config()).unwrap();
    let lock = || client.session(TTL).unwrap().lock("k").with(|request| request.lock_delay(DELAY));
    let guard = lock().acquire().unwrap();
    let mut requests = guard.release_requests().unwrap();
    let standby = lock().wait(TTL / 2);
    let standby = std::thread::spawn(|| standby.acquire());
    assert!(guard.wait_wanted(TTL).unwrap());
    assert_eq!(requests.wait(Duration::ZERO).unwrap(), None, "a standby has asked for nothing");

    let asking = client.as_async().request_release("k", guard.token(), "maintenance", TTL);
    crate::executors::spin_on(asking).unwrap();
    assert_eq!(requests.wait(TTL).unwrap().unwrap().why, "maintenance");

    let earliest = Deadline::after(DELAY);
    guard.abandon();
    assert_eq!(requests.wait(TTL).unwrap_err().kind(), leasehold::ErrorKind::Lost);
    assert!(requests.next().is_none());
    drop(standby.join().unwrap().unwrap());
    assert!(earliest.passed());
}
