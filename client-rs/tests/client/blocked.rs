//! Tasks of the program that block their threads.

use std::sync::mpsc;
use std::time::Duration;

use leasehold::watch::{WatchFrom, WatchItem, WatchTarget};
use leasehold::{Client, Config, Guard, HoldState, LossCause, Session};
use leasehold_fake::TestServer;
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec, token_hash};
use leasehold_harness::runtime;
use leasehold_protocol::event::EventKind;

const TTL: Duration = Duration::from_secs(3);

/// Runs `prelude` in a task, which then blocks for longer than the TTL. Returns the lock's state.
fn state_after_blocking<F>(
    workers: usize,
    prelude: impl FnOnce(Session, Guard) -> F + Send + 'static,
) -> HoldState
where
    F: Future<Output: Send> + Send + 'static,
{
    let (server, runtime) = (TestServer::start(), runtime::with_workers(workers));
    let (endpoint, (sender, state)) = (server.endpoint(), mpsc::channel());
    runtime.spawn(async move {
        let client = Client::connect(&endpoint).await.expect("it connects");
        let session = client.session(TTL).expect("a valid TTL");
        let guard = session.lock("k").await.expect("it is free");
        let other = session.lock("other").await.expect("it is free");
        let _kept = prelude(session, other).await;
        std::thread::sleep(TTL * 3 / 2);
        sender.send(guard.state())
    });
    state.recv().expect("the task ends")
}

#[track_caller]
fn assert_kept(state: HoldState) {
    assert!(matches!(state, HoldState::Held | HoldState::AtRisk { .. }), "{state:?}");
}

#[test]
fn work_that_blocks_right_after_its_grant_keeps_its_lock() {
    assert_kept(state_after_blocking(8, async |_, other| other));
}

#[test]
fn a_task_that_blocks_after_a_timer_costs_no_lock() {
    assert_kept(state_after_blocking(8, async |_, other| {
        tokio::time::sleep(Duration::from_millis(100)).await;
        other
    }));
}

/// Tokio keeps a task that was just woken for the thread that woke it.
#[test]
fn a_task_that_blocks_after_it_has_woken_the_clients_timer_costs_no_lock() {
    assert_kept(state_after_blocking(2, async |session, other| {
        tokio::time::sleep(Duration::from_millis(100)).await;
        (session.lock("a").begin(), other)
    }));
}

#[test]
fn a_runtime_that_is_blocked_as_a_whole_loses_its_locks() {
    let state = state_after_blocking(1, async |_, other| other);
    assert_eq!(state, HoldState::Lost(LossCause::Expired));
}

#[test]
fn a_task_that_spins_learns_that_its_lock_is_wanted() {
    let (server, runtime) = (TestServer::start(), runtime::with_workers(2));
    let (endpoint, (sender, wanted)) = (server.endpoint(), mpsc::channel());
    runtime.spawn(async move {
        let client = Client::connect(&endpoint).await.unwrap();
        let guard = client.session(TTL * 100).unwrap().lock("k").await.unwrap();
        let _rival = client.session(TTL * 100).unwrap().lock("k").begin();
        let end = Deadline::after(Duration::from_secs(30));
        // Nothing else is started after the listener, so it would stay behind this task.
        while !guard.is_wanted() && !end.passed() {
            std::thread::yield_now();
        }
        sender.send(guard.is_wanted())
    });
    assert!(wanted.recv().unwrap());
}

/// The test above depends on this whenever its listener is quicker than its rival.
#[tokio::test]
async fn the_fake_node_tells_a_watch_of_a_later_waiter() {
    let server = TestServer::start();
    let client = Client::connect(&server.endpoint()).await.unwrap();
    let _guard = client.session(TTL * 100).unwrap().lock("k").await.unwrap();
    let mut watch = client.watch(WatchTarget::key("k"), WatchFrom::State).unwrap();
    assert!(matches!(watch.next().await, Some(Ok(WatchItem::State { .. }))));

    let _rival = client.session(TTL * 100).unwrap().lock("k").begin();
    let item = tokio::time::timeout(PATIENCE, watch.next()).await;
    let Ok(Some(Ok(WatchItem::Change { events, .. }))) = &item else { panic!("{item:?}") };
    assert!(matches!(events[0].kind, EventKind::Queued { .. }), "{events:?}");
}

/// A busy runtime of one thread takes the wake-ups from other threads last, and one of those reads the credentials.
#[test]
#[ignore = "slow"]
fn a_queue_of_other_threads_tasks_costs_no_lock() {
    const TOKEN: &str = "the-access-token-of-the-red-tenant";
    let permissions = Some(format!("[red]\nlock = ['k']\ntoken-sha256 = '{}'", token_hash(TOKEN)));
    let cluster = Cluster::start(Spec { nodes: 1, permissions, ..Spec::default() }).unwrap();
    let file = cluster.path().join("token");
    std::fs::write(&file, TOKEN).unwrap();
    let config = Config::new(&cluster.endpoint_list()).unwrap().access_token_file(&file).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    assert_kept(runtime.block_on(async {
        let client = Client::with_config(config).await.unwrap();
        let guard = client.session(TTL).unwrap().lock("k").await.unwrap();
        for _ in 0..100 {
            tokio::spawn(async {
                loop {
                    std::thread::sleep(Duration::from_micros(100));
                    tokio::task::yield_now().await;
                }
            });
        }
        let spawn_many = || (0..5_000).for_each(|_| drop(runtime.spawn(async {})));
        std::thread::scope(|scope| scope.spawn(spawn_many).join()).unwrap();
        tokio::time::sleep(TTL * 5 / 2).await;
        guard.state()
    }));
}
