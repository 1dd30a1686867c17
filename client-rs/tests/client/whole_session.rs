//! What ends a session ends all that it holds, and finished work keeps its result.

use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt as _;
use leasehold::{Client, ErrorKind, HoldState};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};

const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_secs(3);

fn one_node() -> Cluster {
    Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster")
}

/// Runs a program whose client can send nothing once the program has returned.
fn run_and_exit<T>(program: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(program)
}

async fn holders_and_delays(client: &Client, key: &str) -> (u32, u32) {
    let info = client.get(key).await.expect("readable").info;
    (info.holders_total, info.delays_total)
}

#[test]
fn a_program_may_exit_after_a_close() {
    let cluster = one_node();
    for key in ["session", "pool", "own lease"] {
        run_and_exit(async {
            let client = cluster.client().await;
            let session = if key == "pool" { client.pool(LONG) } else { client.session(LONG) };
            let session = session.unwrap();
            let request = session.lock(key).lock_delay(LONG);
            let request = if key == "own lease" { request.with_own_ttl(LONG) } else { request };
            let guard = request.await.unwrap();
            assert!(guard.run(pending::<()>()).now_or_never().is_none());
            let mut close = std::pin::pin!(session.close());
            assert!(close.as_mut().now_or_never().is_none(), "no answer has been read yet");
            close.await.unwrap();
        });
        let found = run_and_exit(async { holders_and_delays(&cluster.client().await, key).await });
        assert_eq!(found, (0, 1), "{key}");
    }
}

#[tokio::test]
async fn work_that_a_close_stops_gets_its_lock_delay() {
    let cluster = one_node();
    let client = cluster.client().await;
    let session = client.session(LONG).unwrap();
    let work = session.lock("k").lock_delay(LONG).await.unwrap().run(pending::<()>());
    let (worked, closed) = tokio::join!(biased; work, async { session.close().await });
    assert_eq!(worked.unwrap_err().kind(), ErrorKind::Lost);
    closed.unwrap();
    assert_eq!(holders_and_delays(&client, "k").await, (0, 1));
}

#[tokio::test]
#[ignore = "slow"]
async fn work_that_ends_in_the_last_fifth_of_the_ttl_is_no_failure() {
    const TTL: Duration = Duration::from_secs(15);
    let cluster = one_node();
    let client = cluster.client().await;
    let lock = |key| client.session(TTL).unwrap().lock(key).lock_delay(LONG);
    let released = lock("released").await.unwrap();
    let work = lock("run").await.unwrap().run(async {
        // This also blocks the renewals.
        std::thread::sleep(TTL * 81 / 100);
        42
    });
    let (result, release) = tokio::join!(biased; work, released.release());
    assert_eq!(result.unwrap(), 42);
    release.unwrap();
    assert_eq!(holders_and_delays(&client, "run").await, (0, 0));
    assert_eq!(holders_and_delays(&client, "released").await, (0, 1));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_stuck_session_loses_its_locks_in_extra_sessions_and_other_shards() {
    let cluster = Cluster::start(Spec { nodes: 1, shards: 2, ..Spec::default() }).unwrap();
    let client = cluster.client().await;
    let stuck = client.session(SHORT).unwrap();
    let standby = client.session(LONG).unwrap();
    let is_elsewhere = |key: &String| client.shard_of(key.as_bytes()) != client.shard_of(b"{t}a");
    let elsewhere = (0..100).map(|number| number.to_string()).find(is_elsewhere).unwrap();
    let _elsewhere = stuck.lock(&*elsewhere).await.unwrap();
    let blocker = standby.lock("{t}a").await.unwrap();
    let _leader = stuck.lock("{t}leader").progress_timeout(SHORT).await.unwrap();
    let pair = stuck.lock_all(["{t}a", "{t}z"]).begin();
    drop((stuck.lock("{t}z").await.unwrap(), blocker));
    let _pair = pair.await.unwrap();
    for key in ["{t}leader", "{t}a", "{t}z", &elsewhere] {
        drop(standby.lock(key).wait(PATIENCE).await.expect(key));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_stuck_job_that_is_cancelled_frees_its_key_at_once() {
    let cluster = one_node();
    let client = cluster.client().await;
    let session = client.session(Duration::from_secs(15)).unwrap();
    let leader = session.lock("leader").await.unwrap();
    let job = session.lock("job").progress_timeout(Duration::from_millis(100)).await.unwrap();
    crate::eventually("a risk", async || job.state() != HoldState::Held).await;
    let wait = job.remaining() / 2;
    job.abandon();
    drop(client.session(LONG).unwrap().lock("job").wait(wait).await.unwrap());
    leader.release().await.unwrap();
}
