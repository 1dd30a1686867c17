//! The library over real sockets, against a server of one node that can be made to break.

use std::time::Duration;

use leasehold::election::{Observation, Observed};
use leasehold::error::ErrorCode;
use leasehold::ids::ClusterId;
use leasehold::lock::{HoldMonitor, Mode, ReleaseRequest, ReleaseRequests};
use leasehold::{Client, Config, ErrorKind, HoldState, LossCause, Session, Token};
use leasehold_fake::TestServer;
use leasehold_harness::runtime;
use tokio::time::Instant;

use crate::eventually;

const TTL: Duration = Duration::from_secs(2);
/// Exceeded only if something is broken.
const PATIENCE: Duration = Duration::from_secs(20);
/// Longer than `PATIENCE`: a lock that becomes free in time was released, not expired.
const LONG_TTL: Duration = Duration::from_secs(600);

async fn client(server: &TestServer) -> Client {
    let config = Config::new(&server.endpoint()).expect("valid").label("tester");
    Client::with_config(config).await.expect("the server answers")
}

async fn session(server: &TestServer) -> (Client, Session) {
    let client = client(server).await;
    let session = client.session(LONG_TTL).expect("in range");
    (client, session)
}

async fn one_session() -> (TestServer, Client, Session) {
    let server = TestServer::start();
    let (client, session) = session(&server).await;
    (server, client, session)
}

/// For tests of a forced release, which a holder notices at its next renewal.
async fn often_renewed_session() -> (TestServer, Client, Session) {
    let server = TestServer::start();
    let client = client(&server).await;
    let session = client.session(TTL).expect("in range");
    (server, client, session)
}

/// A server with two clients that have a session each.
async fn two_sessions() -> (TestServer, [Client; 2], Session, Session) {
    let (server, one, first) = one_session().await;
    let (other, second) = session(&server).await;
    (server, [one, other], first, second)
}

#[tokio::test]
async fn a_lock_is_taken_seen_and_given_back() {
    let (server, client, session) = one_session().await;
    let guard = session.lock("jobs/1").value("worker").await.expect("free");
    assert_eq!(guard.key(), "jobs/1");
    assert_eq!(guard.token(), Token(1001));
    assert_eq!(guard.state(), HoldState::Held);
    assert!(guard.remaining() > LONG_TTL / 2 && guard.remaining() < LONG_TTL);
    let read = client.get("jobs/1").await.expect("readable");
    assert_eq!(read.info.holders.len(), 1);
    assert_eq!(read.info.holders[0].token, guard.token());
    assert_eq!(read.info.holders[0].value, b"worker");
    assert_eq!(read.info.holders[0].label, "tester");
    guard.release().await.expect("held");
    assert!(client.get("jobs/1").await.expect("readable").info.holders.is_empty());
    session.close().await.expect("confirmed");
    assert_eq!(server.leases(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_gets_the_lock_when_it_is_given_back_with_a_higher_token() {
    let (server, _first_client, first) = one_session().await;
    let (_second_client, second) = session(&server).await;
    let guard = first.lock("k").await.expect("free");
    let refused = second.lock("k").no_wait().await.expect_err("held");
    assert!(refused.kind() == ErrorKind::Held && refused.holder() == Some(guard.token()));
    let waiting = tokio::spawn(async move { second.lock("k").await });
    eventually("the second waits", async || server.waiters("k") == 1).await;
    let token = guard.token();
    guard.release().await.expect("held");
    let next = waiting.await.expect("no panic").expect("granted");
    assert!(next.token() > token);
    assert_eq!(next.state(), HoldState::Held);
}

#[tokio::test]
async fn a_wait_ends_in_time_and_leaves_nothing() {
    let (server, _clients, first, second) = two_sessions().await;
    let _guard = first.lock("k").await.expect("free");
    let error = second.lock("k").wait(Duration::from_millis(50)).await;
    assert!(matches!(&error, Err(error) if error.kind() == ErrorKind::TimedOut), "{error:?}");
    assert_eq!(server.waiters("k"), 0);
}

#[tokio::test]
async fn a_dropped_future_leaves_the_queue() {
    let (server, _clients, first, second) = two_sessions().await;
    let guard = first.lock("k").await.expect("free");
    {
        let mut waiting = std::pin::pin!(second.lock("k").into_future());
        eventually("it waits", async || {
            let pending = futures_poll(waiting.as_mut()).await;
            assert!(pending, "not granted");
            server.waiters("k") == 1
        })
        .await;
    }
    eventually("it left", async || server.waiters("k") == 0).await;
    drop(guard);
    // The session of the dropped future works on.
    drop(second.lock("k").await.expect("free again"));
}

/// Polls once; true while it is pending.
async fn futures_poll<F: Future + Unpin>(future: F) -> bool {
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(|context| {
        std::task::Poll::Ready(future.as_mut().poll(context).is_pending())
    })
    .await
}

/// Reported in another system: a lock outlives its handle.
#[tokio::test]
async fn dropping_a_guard_and_dropping_a_session_give_everything_back() {
    let (server, _client, session) = one_session().await;
    let first = session.lock("a").await.expect("free");
    let second = session.lock("b").await.expect("free");
    drop(first);
    eventually("a is free", async || server.tokens("a").is_empty()).await;
    assert_eq!(server.tokens("b").len(), 1);
    drop(session);
    assert_eq!(second.state(), HoldState::Held, "a guard keeps its session");
    drop(second);
    eventually("the lease is gone", async || server.leases() == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_panics_gives_its_lock_back() {
    let (server, _client, session) = one_session().await;
    let task = tokio::spawn(async move {
        let _guard = session.lock("k").await.expect("free");
        panic!("the work failed");
    });
    assert!(task.await.is_err());
    eventually("the lock is free", async || server.tokens("k").is_empty()).await;
    eventually("nothing renews", async || server.leases() == 0).await;
}

#[tokio::test]
async fn a_client_dropped_with_its_sessions_says_goodbye() {
    let (server, client, session) = one_session().await;
    let guard = session.lock("k").await.expect("free");
    drop((client, session, guard));
    eventually("the lease is gone", async || server.leases() == 0).await;
}

#[tokio::test]
async fn broken_connections_cost_nothing() {
    let (server, _clients, first, second) = two_sessions().await;
    let guard = first.lock("k").await.expect("free");
    let waiting = tokio::spawn(async move { second.lock("k").await });
    eventually("the second waits", async || server.waiters("k") == 1).await;
    for _ in 0..5 {
        let before = server.connects();
        server.cut();
        eventually("somebody came back", async || server.connects() > before).await;
    }
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(server.waiters("k"), 1, "the place in the queue was kept");
    guard.release().await.expect("held");
    drop(waiting.await.expect("no panic").expect("granted"));
}

#[tokio::test]
async fn a_server_that_is_away_for_longer_than_the_ttl_costs_the_lock_once() {
    let server = TestServer::start();
    let client = client(&server).await;
    let session = client.session(TTL).expect("in range");
    let guard = session.lock("k").await.expect("free");
    let lease = client.get("k").await.expect("readable").info.holders[0].lease;
    server.down(true);
    assert_eq!(guard.lost().await, LossCause::Expired);
    assert_eq!(guard.lost().await, LossCause::Expired, "and again for whoever asks later");
    assert_eq!(guard.state(), HoldState::Lost(LossCause::Expired));
    assert_eq!(guard.remaining(), Duration::ZERO);
    let renewals = server.with(|authority| authority.renewals);
    let back = Instant::now();
    server.down(false);
    let again = session.lock("k").await.expect("the session works on");
    assert!(again.token() > guard.token());
    let present = client.get("k").await.expect("readable").info.holders[0].lease;
    assert_ne!(present, lease, "under a new lease");
    let dead = server.with(move |authority| authority.state.lease(lease).is_none());
    assert!(dead, "the old one was closed or has ended");
    let since = server.with(|authority| authority.renewals) - renewals;
    // The new lease has its regular renewals, more than a quarter of the TTL apart.
    let regular = back.elapsed().as_millis() / (TTL / 4).as_millis();
    assert!(u128::from(since) <= 1 + regular, "{since} renewals");
    assert!(guard.release().await.is_err(), "there is nothing to give back");
}

#[tokio::test]
async fn closing_a_session_tells_its_guards() {
    let (server, _client, session) = one_session().await;
    let guard = session.lock("k").await.expect("free");
    session.clone().close().await.expect("confirmed");
    assert_eq!(guard.lost().await, LossCause::SessionClosed);
    assert!(server.tokens("k").is_empty());
    let error = session.lock("k").await.expect_err("closed");
    assert_eq!(error.code(), ErrorCode::LEASE_DEAD);
}

#[tokio::test]
async fn an_own_lease_outlives_its_session_and_is_renewed_when_asked() {
    let (server, _client, session) = one_session().await;
    let guard = session.lock("k").with_own_ttl(Duration::from_secs(50)).await.expect("free");
    session.close().await.expect("confirmed");
    assert!(guard.remaining() > Duration::from_secs(30));
    assert!(!guard.is_renewed());
    let left = guard.renew().await.expect("renewed");
    assert!(left > Duration::from_secs(40));
    assert_eq!(server.tokens("k"), [guard.token().0]);
    guard.release().await.expect("held");
    assert_eq!(server.leases(), 0);
}

#[tokio::test]
async fn a_hold_with_its_own_lease_goes_from_one_client_to_another_under_its_token() {
    let (server, first, session) = one_session().await;
    let guard = session.lock("k").with_own_ttl(Duration::from_secs(50)).await.expect("free");
    let token = guard.token();
    let seen = guard.monitor();
    let handover = guard.hand_over().expect("it has a lease of its own");
    assert_eq!((handover.key(), handover.token()), ("k", token));
    assert!(seen.remaining().is_zero(), "whoever let go of it does not count on it");
    drop((session, first));
    let second = client(&server).await;
    let text = handover.to_text();
    let guard = second.take_over(&text.parse().expect("sound")).await.expect("it lives");
    assert_eq!((guard.key(), guard.token(), guard.state()), ("k", token, HoldState::Held));
    assert!(guard.remaining() > Duration::from_secs(40) && !guard.is_renewed());
    assert_eq!(server.tokens("k"), [token.0]);
    guard.renew().await.expect("renewed");
    guard.release().await.expect("held");
    assert_eq!(server.leases(), 0);
    // What ended is not taken over, nor is another cluster's.
    let error = second.take_over(&handover).await.expect_err("it was given back");
    assert!(error.kind() == ErrorKind::Lost, "{error:?}");
    let other = TestServer::start();
    other.with(|authority| authority.cluster = ClusterId([8; 16]));
    let foreign = client(&other).await;
    let error = foreign.take_over(&handover).await.expect_err("another cluster");
    assert_eq!(error.code(), ErrorCode::WRONG_CLUSTER);
}

#[tokio::test]
async fn a_sessions_hold_is_not_handed_over_and_stays() {
    let (_server, _client, session) = one_session().await;
    let guard = session.lock("k").await.expect("free");
    let guard = guard.hand_over().expect_err("its session's lease carries it");
    assert_eq!(guard.state(), HoldState::Held);
    guard.release().await.expect("held");
}

#[tokio::test]
async fn a_forced_release_ends_the_hold_and_names_the_cause() {
    let (_server, client, session) = often_renewed_session().await;
    let guard = session.lock("k").await.expect("free");
    let wrong =
        client.admin().force_release("k", Token(1), "test").immediately().await.expect_err("other");
    assert_eq!(wrong.code(), ErrorCode::NOT_OWNER);
    assert_eq!(wrong.holder(), Some(guard.token()));
    let forced =
        client.admin().force_release("k", guard.token(), "test").immediately().await.expect("held");
    assert!(forced.passed_on);
    assert_eq!(guard.lost().await, LossCause::Forced);
}

#[tokio::test]
async fn listings_and_status_are_read() {
    let (_server, client, session) = one_session().await;
    let mut guards = Vec::new();
    for n in 0..300 {
        guards.push(session.lock(format!("list/{n:03}")).await.expect("free"));
    }
    let _other = session.lock("other").await.expect("free");
    let page = client.list("list/").await.expect("readable");
    let keys = page.keys;
    assert_eq!((keys.len(), page.more), (300, false));
    assert!(keys.windows(2).all(|pair| pair[0].info.key < pair[1].info.key));
    let page = client.list("list/").after(&*keys[280].info.key).limit(7).await.expect("readable");
    assert_eq!((page.keys.len(), page.more), (7, true));
    assert_eq!(page.keys[0].info.key, keys[281].info.key);
    let page = client.admin().sessions().limit(10).await.expect("readable");
    assert_eq!((page.sessions.len(), page.sessions[0].1.holds, page.more), (1, 301, false));
    let status = client.admin().status().await.expect("readable");
    assert_eq!((status.nodes.len(), status.shards), (1, 1));
    assert!(client.ping().await.expect("alive") < Duration::from_secs(10));
    client.admin().transfer_leader(leasehold::ids::ShardId(0), None).await.expect("moved");
}

#[tokio::test]
async fn one_reachable_endpoint_among_dead_ones_is_enough() {
    let server = TestServer::start();
    // Accepts and never says a word.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let list = format!("127.0.0.1:1,{},{}", silent.local_addr().expect("bound"), server.endpoint());
    for _ in 0..8 {
        let config = Config::new(&list).expect("valid").call_timeout(Duration::from_secs(2));
        let client = Client::with_config(config).await.expect("within two seconds");
        let session = client.session(TTL).expect("in range");
        session.lock("k").await.expect("free").release().await.expect("held");
    }
}

#[tokio::test]
async fn a_cluster_that_is_away_is_an_error_by_the_deadline() {
    let config =
        Config::new("127.0.0.1:1").expect("valid").call_timeout(Duration::from_millis(200));
    let error = Client::with_config(config).await.expect_err("nobody there");
    assert_eq!((error.code(), error.kind()), (ErrorCode::UNREACHABLE, ErrorKind::Unavailable));
    assert!(error.message().contains("127.0.0.1:1"), "{error}");
}

/// Reported in another system: two tasks of one program both have the lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_tasks_of_one_session_exclude_each_other() {
    let server = TestServer::start();
    let client = client(&server).await;
    let inside = std::sync::Arc::new(std::sync::atomic::AtomicU32::new(0));
    let mut tasks = Vec::new();
    for _ in 0..16 {
        let session = client.session(Duration::from_secs(10)).expect("in range");
        let inside = std::sync::Arc::clone(&inside);
        tasks.push(tokio::spawn(async move {
            for _ in 0..20 {
                let guard = session.lock("k").await.expect("granted");
                let others = inside.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                assert_eq!(others, 0, "alone in here");
                tokio::task::yield_now().await;
                inside.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
                guard.release().await.expect("held");
            }
        }));
    }
    for task in tasks {
        task.await.expect("no panic");
    }
    assert!(server.tokens("k").is_empty());
}

#[tokio::test]
async fn one_session_does_not_hold_a_key_twice() {
    let (_server, _client, session) = one_session().await;
    let guard = session.lock("k").await.expect("free");
    let error = session.lock("k").no_wait().await.expect_err("held by itself");
    assert_eq!(error.code(), ErrorCode::ALREADY_HELD);
    assert_eq!(guard.state(), HoldState::Held);
    guard.release().await.expect("held");
    drop(session.lock("k").await.expect("free again"));
}

#[tokio::test]
async fn tasks_that_share_a_session_get_a_key_one_after_the_other() {
    let (server, _client, session) = one_session().await;
    let first = session.lock("k").await.expect("free");
    let wait = Duration::from_mins(10);
    let second = session.lock("k").wait(wait).begin();
    let dropped = session.lock("k").begin();
    let third = session.lock("k").begin();
    let short = session.lock("k").wait(Duration::from_millis(20)).await;
    assert!(matches!(&short, Err(error) if error.kind() == ErrorKind::TimedOut), "{short:?}");
    assert_eq!(server.waiters("k"), 0, "they wait here");
    drop(dropped);
    first.release().await.expect("held");
    let second = second.await.expect("its turn");
    let mut third = std::pin::pin!(third);
    assert!(futures_poll(third.as_mut()).await, "not yet");
    assert_eq!(server.tokens("k"), [second.token().0]);
    drop(second);
    third.await.expect("its turn").release().await.expect("held");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_go_together_and_a_waiting_writer_is_not_passed() {
    let (server, _clients, first, second) = two_sessions().await;
    let (_c3, third) = session(&server).await;
    let reader = first.lock("k").shared().await.expect("free");
    let other = second.lock("k").shared().await.expect("readers go together");
    assert_eq!((reader.mode(), other.mode()), (Mode::SHARED, Mode::SHARED));
    assert_eq!((reader.floor(), other.floor()), (reader.token(), reader.token()));
    let writing = tokio::spawn(async move { third.lock("k").await });
    eventually("the writer waits", async || server.waiters("k") == 1).await;
    other.release().await.expect("held");
    let late = second.lock("k").shared().no_wait().await.expect_err("behind the writer");
    assert!(late.kind() == ErrorKind::Held, "{late}");
    reader.release().await.expect("held");
    let writer = writing.await.expect("no panic").expect("granted");
    assert_eq!((writer.mode(), writer.floor()), (Mode::EXCLUSIVE, writer.token()));
}

#[tokio::test]
async fn a_hold_is_downgraded_and_upgraded_and_beside_others_not() {
    let (server, _clients, first, second) = two_sessions().await;
    let guard = first.lock("k").await.expect("free");
    let token = guard.token();
    guard.downgrade().await.expect("held");
    assert_eq!((guard.token(), guard.mode()), (token, Mode::SHARED));
    let reader = second.lock("k").shared().no_wait().await.expect("let in");
    let conflict = guard.upgrade().await.expect_err("somebody reads");
    assert!(conflict.kind() == ErrorKind::Conflict && conflict.holder() == Some(reader.token()));
    assert_eq!(
        (guard.token(), guard.mode(), guard.state()),
        (token, Mode::SHARED, HoldState::Held)
    );
    reader.release().await.expect("held");
    let higher = guard.upgrade().await.expect("alone");
    assert!(higher > token);
    assert_eq!((guard.token(), guard.mode()), (higher, Mode::EXCLUSIVE));
    assert_eq!(server.tokens("k"), [higher.0]);
    guard.release().await.expect("held under its new token");
    assert!(server.tokens("k").is_empty());
}

#[tokio::test]
async fn a_semaphore_has_the_permits_that_were_stated_first() {
    let (server, client, first) = one_session().await;
    let (_c2, second) = session(&server).await;
    let (_c3, third) = session(&server).await;
    let two = first.lock("s").permits(2, 3).await.expect("free");
    let other = second.lock("s").permits(1, 4).no_wait().await.expect_err("another limit");
    assert_eq!(other.code(), ErrorCode::LIMIT_MISMATCH);
    assert_eq!(other.limit(), Some(3), "{other}");
    assert!(other.message().contains("3 permits"), "{other}");
    let one = second.lock("s").permits(1, 3).await.expect("one is left");
    let none = third.lock("s").permits(1, 3).no_wait().await.expect_err("all are taken");
    assert!(none.kind() == ErrorKind::Held, "{none}");
    client.admin().set_limit("s", 4).await.expect("in use");
    let last = third.lock("s").permits(1, 4).await.expect("there is one more now");
    let read = client.get("s").await.expect("readable").info;
    assert_eq!((read.limit, read.holders.len()), (4, 3));
    for guard in [two, one, last] {
        guard.release().await.expect("held");
    }
    let unused = client.admin().set_limit("unused", 4).await.expect_err("nobody uses it");
    assert_eq!(unused.code(), ErrorCode::NOT_IN_USE);
    let lock = first.lock("s").await.expect("a lock now");
    let mixed = second.lock("s").permits(1, 1).no_wait().await.expect_err("it is a lock");
    assert_eq!(mixed.code(), ErrorCode::MODE_MISMATCH);
    lock.release().await.expect("held");
    for (count, limit) in [(0, 1), (2, 1), (1, 1025)] {
        let refused = first.lock("s").permits(count, limit).await.expect_err("range");
        assert_eq!(refused.code(), ErrorCode::PERMITS_OUT_OF_RANGE);
    }
}

#[tokio::test]
async fn a_session_enters_its_own_hold_only_when_it_asks_to() {
    let (server, _client, session) = one_session().await;
    let outer = session.lock("k").await.expect("free");
    let inner = session.lock("k").reentrant().await.expect("its own");
    assert_eq!(inner.token(), outer.token());
    outer.release().await.expect("held");
    assert_eq!(server.tokens("k"), [inner.token().0], "one entry is left");
    assert_eq!(inner.state(), HoldState::Held);
    inner.release().await.expect("held");
    assert!(server.tokens("k").is_empty());
}

#[tokio::test]
async fn a_lost_hold_with_a_lock_delay_keeps_its_place() {
    let server = TestServer::start();
    let holder = client(&server).await;
    let (client, other) = session(&server).await;
    let lost = holder.session(Duration::from_secs(1)).expect("in range");
    let delay = Duration::from_mins(1);
    let guard = lost.lock("k").lock_delay(delay).await.expect("free");
    let token = guard.token();
    // Its renewals cease, and nothing gives it back.
    server.mute(true);
    guard.lost().await;
    server.mute(false);
    eventually("the loss is noticed", async || server.tokens("k").is_empty()).await;
    let read = client.get("k").await.expect("readable").info;
    assert_eq!(read.delays.iter().map(|delay| delay.token).collect::<Vec<_>>(), [token]);
    let began = Instant::now();
    let refused = other.lock("k").no_wait().await.expect_err("delayed");
    assert_eq!(refused.kind(), ErrorKind::Delayed, "{refused}");
    if let Some(left) = refused.retry_after() {
        assert!(!left.is_zero() && left <= delay, "{refused}");
        assert!(refused.message().contains(&left.as_millis().to_string()), "{refused}");
    } else {
        // The library waits only this long for the remaining time.
        assert!(began.elapsed() >= Duration::from_millis(250), "the cluster told it: {refused}");
    }
    // The remaining lock-delay is read from the cluster. A caller that does not wait for the key
    // must not wait for that read either.
    let config = Config::new(&server.endpoint()).expect("valid");
    let patient = config.call_timeout(Duration::from_mins(10));
    let patient = Client::with_config(patient).await.expect("the server answers");
    let session = patient.session(TTL).expect("in range");
    server.with(|authority| authority.reads_are_silent = true);
    let refused = tokio::time::timeout(PATIENCE, session.lock("k").no_wait()).await;
    let refused = refused.expect("within a short time").expect_err("delayed");
    assert!(refused.kind() == ErrorKind::Delayed && refused.retry_after().is_none());
    let clean = other.lock("clean").lock_delay(delay).await.expect("free");
    clean.release().await.expect("held");
    drop(other.lock("clean").no_wait().await.expect("no delay after a release"));
    let refused = other.lock("k").lock_delay(Duration::from_secs(61)).await;
    assert_eq!(refused.expect_err("range").code(), ErrorCode::DELAY_OUT_OF_RANGE);
}

#[tokio::test]
async fn a_value_is_replaced_while_it_is_held() {
    let (_server, client, session) = one_session().await;
    let guard = session.lock("k").value("old").await.expect("free");
    guard.set_value("new").await.expect("held");
    assert_eq!(client.get("k").await.expect("readable").info.holders[0].value, b"new");
    let refused = guard.set_value(vec![0; 4097]).await.expect_err("too large");
    assert_eq!(refused.code(), ErrorCode::VALUE_TOO_LARGE);
    let own = session.lock("own").with_own_ttl(TTL).await.expect("free");
    let refused = own.downgrade().await.expect_err("it has a lease of its own");
    assert_eq!(refused.code(), ErrorCode::BAD_COMBINATION);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_election_has_one_leader_at_a_time_and_the_next_one_follows_at_once() {
    let (server, client, first) = one_session().await;
    let (_c2, second) = session(&server).await;
    let election = client.election("e");
    assert_eq!(election.leader().await.expect("readable"), None);
    let leads = election.campaign(&first, "one").await.expect("nobody else");
    let leader = election.leader().await.expect("readable").expect("elected");
    assert_eq!((leader.token, leader.value.as_slice()), (leads.token(), b"one".as_slice()));
    let (candidate, other) = (election.clone(), second.clone());
    let waiting = tokio::spawn(async move { candidate.campaign(&other, "two").await });
    eventually("it stands", async || server.waiters("e") == 1).await;
    let gives_up = election.campaign(&second, "late").wait(Duration::ZERO).await;
    assert_eq!(gives_up.expect_err("it stands").code(), ErrorCode::ALREADY_QUEUED);
    // Sent in the order of the calls, awaited or not.
    let (early, late) = (leads.proclaim("uno"), leads.proclaim("eins"));
    late.await.expect("leads");
    early.await.expect("led");
    assert_eq!(election.leader().await.expect("readable").expect("leads").value, b"eins");
    let token = leads.token();
    leads.resign().await.expect("led");
    let next = waiting.await.expect("no panic").expect("elected");
    assert!(next.token() > token);
    let leader = election.leader().await.expect("readable").expect("elected");
    assert_eq!((leader.token, leader.value.as_slice()), (next.token(), b"two".as_slice()));
    let large = next.proclaim(vec![0; 4097]).await.expect_err("too large");
    assert_eq!(large.code(), ErrorCode::VALUE_TOO_LARGE);
    let large = election.campaign(&first, vec![0; 4097]).await.expect_err("too large");
    assert_eq!(large.code(), ErrorCode::VALUE_TOO_LARGE);
    second.close().await.expect("confirmed");
    assert_eq!(next.lost().await, LossCause::SessionClosed);
    assert!(election.leader().await.expect("readable").is_some(), "another task has won it");
    drop(next);
    eventually("nobody leads", async || election.leader().await.expect("readable").is_none()).await;
}

#[tokio::test]
async fn a_candidate_that_withdraws_is_never_elected() {
    let (server, client, first) = one_session().await;
    let (_c2, second) = session(&server).await;
    let election = client.election("e");
    let leads = election.campaign(&first, "one").await.expect("nobody else");
    let late = election.campaign(&second, "two").wait(Duration::from_millis(30)).await;
    assert!(matches!(&late, Err(error) if error.kind() == ErrorKind::TimedOut), "{late:?}");
    leads.resign().await.expect("led");
    assert_eq!(election.leader().await.expect("readable"), None);
}

#[tokio::test]
async fn a_waiter_sees_its_place_and_whom_it_waits_for() {
    let (server, _clients, first, second) = two_sessions().await;
    let (_c3, third) = session(&server).await;
    let guard = first.lock("k").await.expect("free");
    let ahead = second.lock("k").begin();
    eventually("it waits", async || server.waiters("k") == 1).await;
    let mut behind = third.lock("k").begin();
    eventually("so does this", async || server.waiters("k") == 2).await;
    let mut positions = behind.queue_positions(Duration::ZERO);
    let now = positions.current().await.expect("readable").expect("it waits");
    assert_eq!((now.ahead, now.waiters_total), (1, 2));
    assert_eq!(now.holders[0].token, guard.token());
    let first_told = positions.next().await.expect("it waits").expect("readable");
    assert_eq!((first_told.ahead, first_told.holders.len()), (1, 1));
    drop(ahead);
    let told = positions.next().await.expect("it waits").expect("readable");
    assert_eq!((told.ahead, told.waiters_total), (0, 1), "told when it is another, not before");
    eventually("it left", async || server.waiters("k") == 1).await;
    assert_eq!(positions.current().await.expect("readable").expect("it waits").ahead, 0);
    guard.release().await.expect("held");
    let granted = behind.await.expect("free");
    assert_eq!(positions.current().await.expect("readable"), None, "it holds");
    assert_eq!(positions.next().await, None, "and waits no more");
    granted.release().await.expect("held");
    assert_eq!(positions.current().await.expect("readable"), None, "it is over");
    let permits = second.lock("s").permits(2, 3).await.expect("free");
    let other = third.lock("s").permits(1, 3).await.expect("free");
    assert_eq!(permits.slots().await.expect("held"), [0, 1]);
    assert_eq!(other.slots().await.expect("held"), [2]);
    let own = first.lock("own").with_own_ttl(TTL).await.expect("free");
    assert_eq!(own.slots().await.expect("found under its own lease"), [0; 0]);
}

#[tokio::test]
async fn a_request_to_yield_names_the_hold_and_is_shown() {
    let (_server, client, session) = one_session().await;
    let guard = session.lock("k").await.expect("free");
    let within = Duration::from_secs(5);
    let wrong = client.request_release("k", Token(1), "deploy", within).await.expect_err("other");
    assert_eq!(wrong.code(), ErrorCode::NOT_OWNER);
    client.request_release("k", guard.token(), "deploy", within).await.expect("held");
    let read = client.get("k").await.expect("readable").info;
    let asked = read.holders[0].asked.as_ref().expect("shown");
    assert_eq!(
        (asked.who.as_str(), asked.why.as_str(), asked.within_ms),
        ("tester", "deploy", 5_000)
    );
    assert_eq!(guard.state(), HoldState::Held, "nothing follows by itself");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_keys_are_granted_at_once_or_not_at_all() {
    let (server, _clients, first, second) = two_sessions().await;
    let one = first.lock("b").await.expect("free");
    let refused = second.lock_all(["a", "b"]).no_wait().await.expect_err("b is held");
    assert!(refused.kind() == ErrorKind::Held, "{refused}");
    assert!(server.tokens("a").is_empty(), "nothing of it");
    let all = second.lock_all(["a", "b"]).and_permits("s", 2, 3).value("v");
    let waiting = tokio::spawn(async move { all.await });
    eventually("it waits", async || server.waiters("a") == 1 && server.waiters("b") == 1).await;
    assert!(server.tokens("a").is_empty(), "while it waits it holds nothing");
    let behind = first.lock("a").no_wait().await.expect_err("nobody passes it by");
    assert!(behind.kind() == ErrorKind::Held, "{behind}");
    one.release().await.expect("held");
    let all = waiting.await.expect("no panic").expect("granted");
    let holds = all.holds();
    assert_eq!(holds.iter().map(|(key, _)| *key).collect::<Vec<_>>(), ["a", "b", "s"]);
    for (key, (_, token)) in ["a", "b", "s"].into_iter().zip(&holds) {
        assert_eq!(server.tokens(key), [token.0]);
    }
    assert_eq!(all.slots().await.expect("held")[2], [0, 1]);
    assert_eq!(all.state(), HoldState::Held);
    all.release().await.expect("held");
    for key in ["a", "b", "s"] {
        assert!(server.tokens(key).is_empty());
    }
    let twice = first.lock_all(["a", "a"]).await.expect_err("twice");
    assert_eq!(twice.code(), ErrorCode::DUPLICATE_KEY);
    let none = first.lock_all(Vec::<String>::new()).await.expect_err("none");
    assert_eq!(none.code(), ErrorCode::BAD_COMBINATION);
    let many = first.lock_all((0..65).map(|n| format!("k{n}"))).await;
    assert_eq!(many.expect_err("too many").code(), ErrorCode::TOO_MANY_ITEMS);
}

#[tokio::test]
async fn one_key_of_several_that_is_forced_away_takes_the_others_along() {
    let (server, client, session) = often_renewed_session().await;
    let all = session.lock_all(["a", "b", "c"]).await.expect("free");
    let (_, token) = all.holds()[1];
    client.admin().force_release("b", token, "test").immediately().await.expect("held");
    assert_eq!(all.lost().await, LossCause::Forced);
    eventually("the others are given back", async || {
        server.tokens("a").is_empty() && server.tokens("c").is_empty()
    })
    .await;
    assert!(all.release().await.is_err(), "there is nothing to give back");
}

#[tokio::test]
async fn keys_taken_one_after_the_other_are_all_given_back_when_one_is_not_granted() {
    let (server, _clients, first, second) = two_sessions().await;
    let held = first.lock("b").await.expect("free");
    // It must outlast the grant of a: with no time left, b is only tried.
    let wait = Duration::from_secs(3);
    let error = second.lock_each(["c", "b", "a"]).wait(wait).await.expect_err("b is held");
    assert!(error.kind() == ErrorKind::TimedOut && error.message().starts_with("b: "), "{error}");
    eventually("a is given back", async || server.tokens("a").is_empty()).await;
    held.release().await.expect("held");
    let guards = second.lock_each(["c", "b", "a"]).await.expect("all are free");
    assert_eq!(guards.iter().map(leasehold::Guard::key).collect::<Vec<_>>(), ["a", "b", "c"]);
    let twice = first.lock_each(["x", "x"]).await.expect_err("twice");
    assert_eq!(twice.code(), ErrorCode::DUPLICATE_KEY);
}

async fn told(observation: &mut Observation) -> Observed {
    observation.next().await.expect("it goes on").expect("it is told")
}

async fn asked(requests: &mut ReleaseRequests) -> ReleaseRequest {
    requests.next().await.expect("it is held").expect("it is told")
}

#[tokio::test]
async fn an_observer_sees_each_leader_each_value_and_that_nobody_leads() {
    let (_server, client, session) = one_session().await;
    let election = client.election("e");
    let mut observation = election.observe().expect("accepted");
    assert_eq!(told(&mut observation).await, Observed::Vacant);
    let leads = election.campaign(&session, "one").await.expect("nobody else");
    let Observed::Leader(leader) = told(&mut observation).await else { panic!() };
    assert_eq!((leader.token, leader.value.as_slice()), (leads.token(), b"one".as_slice()));
    assert_eq!(leader.label, "tester");
    leads.proclaim("two").await.expect("leads");
    let Observed::Leader(leader) = told(&mut observation).await else { panic!() };
    assert_eq!(leader.value, b"two");
    let mut late = election.observe().expect("accepted");
    assert!(matches!(told(&mut late).await, Observed::Leader(now) if now.since_ms.is_some()));
    leads.resign().await.expect("led");
    assert_eq!(told(&mut observation).await, Observed::Vacant);
    assert_eq!(told(&mut late).await, Observed::Vacant);
}

#[tokio::test]
async fn a_holder_that_wants_to_know_hears_who_asks_it_to_yield() {
    let (_server, client, session) = one_session().await;
    let guard = session.lock("k").await.expect("free");
    let token = guard.token();
    let within = Duration::from_secs(5);
    client.request_release("k", token, "a deploy", within).await.expect("held");
    let mut requests = guard.release_requests().expect("accepted");
    let first = asked(&mut requests).await;
    assert_eq!((&*first.who, &*first.why, first.within), ("tester", "a deploy", within));
    client.request_release("k", token, "a deploy", within).await.expect("held");
    client.request_release("k", token, "now", Duration::ZERO).await.expect("held");
    assert_eq!(asked(&mut requests).await.why, "now", "the same request is told once");
    guard.release().await.expect("held");
    assert_eq!(requests.next().await, None, "it is over");
}

#[tokio::test]
async fn a_watch_at_a_node_that_lags_ends_no_holders_requests_to_yield() {
    let (server, client, session) = one_session().await;
    let guard = session.lock("k").await.expect("free");
    server.with(|authority| authority.watches_lag = true);
    let mut requests = guard.release_requests().expect("accepted");
    let waits = tokio::time::timeout(Duration::from_millis(300), requests.next()).await;
    assert!(waits.is_err(), "it holds, and nobody asks: {waits:?}");
    client.request_release("k", guard.token(), "now", Duration::ZERO).await.expect("held");
    assert_eq!(asked(&mut requests).await.why, "now");
    guard.release().await.expect("held");
    assert_eq!(requests.next().await, None, "it is over");
}

#[tokio::test]
async fn a_holder_that_no_state_shows_hears_who_asks_it_to_yield() {
    let (_server, client, session) = one_session().await;
    let mut guards = Vec::new();
    for _ in 0..300 {
        let one = client.session(LONG_TTL).expect("a TTL in range");
        guards.push(one.lock("k").shared().await.expect("shared"));
    }
    let first = client.get("k").await.expect("read").info;
    assert_eq!((first.holders.len(), first.holders_total), (256, 300));
    let after = first.holders.last().expect("a page").lease;
    let rest = client.get("k").holders_after(after).await.expect("read").info;
    assert_eq!((rest.holders.len(), rest.holders_total), (44, 300));
    let last = rest.holders.last().expect("a page").token;
    let guard = guards.iter().find(|guard| guard.token() == last).expect("one of them");
    client.request_release("k", last, "a deploy", Duration::ZERO).await.expect("held");
    let mut requests = guard.release_requests().expect("accepted");
    assert_eq!(asked(&mut requests).await.why, "a deploy");
    client.request_release("k", last, "again", Duration::ZERO).await.expect("held");
    assert_eq!(asked(&mut requests).await.why, "again");
    session.close().await.expect("open");
}

#[tokio::test]
async fn several_keys_hear_each_who_asks_for_it() {
    let (_server, client, session) = one_session().await;
    let guard = session.lock_all(["{t}a", "{t}b"]).await.expect("free");
    let tokens: Vec<_> = guard.holds().iter().map(|(_, token)| *token).collect();
    let mut requests = guard.release_requests().expect("accepted");
    assert_eq!(requests.iter().map(ReleaseRequests::token).collect::<Vec<_>>(), tokens);
    client.request_release("{t}b", tokens[1], "b", Duration::ZERO).await.expect("held");
    assert_eq!(asked(&mut requests[1]).await.why, "b");
    guard.release().await.expect("held");
    for requests in &mut requests {
        assert_eq!(requests.next().await, None, "all are over");
    }
}

#[tokio::test]
async fn nothing_is_done_after_a_pause_in_which_the_lock_was_lost() {
    let server = TestServer::start();
    let client = client(&server).await;
    let session = client.session(Duration::from_secs(1)).expect("in range");
    let guard = session.lock("k").await.expect("free");
    let work = async {
        // Stops everything on this thread, like SIGSTOP.
        std::thread::sleep(guard.remaining() + Duration::from_millis(1));
        tokio::task::yield_now().await;
    };
    tokio::select! {
        biased;
        cause = guard.lost() => assert_eq!(cause, LossCause::Expired),
        () = work => panic!("a step under a lost lock"),
    }
}

#[test]
fn a_loss_is_seen_although_the_clients_runtime_has_ended() {
    let server = TestServer::start();
    let (ended, present) = (runtime::with_workers(1), runtime::with_workers(1));
    let guard = ended.block_on(async {
        let session = client(&server).await.session(Duration::from_secs(1)).expect("in range");
        session.lock("k").await.expect("free")
    });
    ended.shutdown_background();
    let mut changes = guard.monitor().changes();
    present.block_on(async {
        let lost = tokio::time::timeout(PATIENCE, guard.lost()).await;
        assert_eq!(lost.expect("by the clock"), LossCause::Expired);
        assert_eq!(changes.next().await, Some(HoldState::Lost(LossCause::Expired)));
    });
}

#[tokio::test]
async fn whoever_follows_a_hold_is_told_its_end_once() {
    let (_server, client, session) = often_renewed_session().await;
    let lost = session.lock("lost").await.expect("free");
    let released = session.lock("released").await.expect("free");
    let holds = [lost.monitor(), released.monitor()];
    let [mut first, mut second] = holds.each_ref().map(HoldMonitor::changes);
    client.admin().force_release("lost", lost.token(), "test").immediately().await.expect("held");
    assert_eq!(lost.lost().await, LossCause::Forced);
    drop(lost);
    assert_eq!(first.next().await, Some(HoldState::Lost(LossCause::Forced)));
    assert_eq!(first.next().await, None);
    released.release().await.expect("held");
    assert_eq!(second.next().await, None);
    assert_eq!(holds[0].ended().await, Some(LossCause::Forced));
    assert_eq!(holds[1].ended().await, None);
}

#[test]
fn a_closed_client_has_left_nothing_when_its_runtime_ends() {
    let server = TestServer::start();
    let holder = runtime::with_workers(1);
    let (_client, session) = holder.block_on(session(&server));
    let _held = holder.block_on(session.lock("held").into_future()).expect("free");
    let short = runtime::with_workers(1);
    let kept = short.block_on(async {
        let client = client(&server).await;
        let session = client.session(LONG_TTL).expect("in range");
        let dropped = session.lock("dropped").await.expect("free");
        let kept = session.lock("kept").await.expect("free");
        let own = session.lock("own").with_own_ttl(LONG_TTL).await.expect("free");
        let waiting = session.lock("held").begin();
        eventually("it waits", async || server.waiters("held") == 1).await;
        drop((dropped, waiting));
        client.close().await.expect("confirmed");
        [kept, own]
    });
    short.shutdown_background();
    assert_eq!((server.waiters("held"), server.leases()), (0, 1), "the holder's");
    for guard in kept {
        assert_eq!(guard.state(), HoldState::Lost(LossCause::SessionClosed));
        assert!(server.tokens("own").is_empty() && server.tokens("kept").is_empty());
    }
}

#[test]
fn a_lone_request_is_sent_by_its_caller() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let server = TestServer::start();
    let session = runtime.block_on(client(&server)).session(LONG_TTL).expect("in range");
    let guard = runtime.block_on(session.lock("k").into_future()).expect("free");
    // Longer than the client expects further requests. Its tasks do not run any more.
    std::thread::sleep(Duration::from_millis(5));
    drop(guard);
    let other = tokio::runtime::Builder::new_current_thread().enable_all().build();
    other
        .expect("a runtime")
        .block_on(eventually("released", async || server.tokens("k").is_empty()));
}

#[tokio::test]
async fn after_a_forced_release_the_former_holder_simply_waits() {
    let (server, client, session) = often_renewed_session().await;
    let again = async |key: &'static str, is_reentrant: bool| {
        let guard = session.lock(key).await.expect("free");
        client.admin().force_release(key, guard.token(), "test").await.expect("held");
        assert_eq!(guard.lost().await, LossCause::Forced);
        let request = session.lock(key).wait(PATIENCE);
        let next = if is_reentrant { request.reentrant() } else { request }.await.expect(key);
        assert!(next.token() > guard.token());
        assert_eq!(server.tokens(key), [next.token().0]);
    };
    tokio::join!(again("plain", false), again("reentrant", true));
}
