//! Work that runs under a lock: it ends with the lock, and the lock with it.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::{Client, ErrorKind, Session};
use leasehold_fake::TestServer;

use crate::eventually;

async fn session(server: &TestServer, ttl: Duration) -> (Client, Session) {
    let client = Client::connect(&server.endpoint()).await.expect("the server answers");
    let session = client.session(ttl).expect("in range");
    (client, session)
}

const TTL: Duration = Duration::from_secs(10);

/// What fails by hanging is a failure all the same.
async fn soon<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(20), work).await.expect("it ends")
}

#[tokio::test]
async fn work_gets_the_token_and_its_result_comes_after_the_release() {
    let server = TestServer::start();
    let (client, session) = session(&server, TTL).await;
    let server = &server;
    let token = session.lock("k").run(|token| async move {
        assert_eq!(server.tokens("k"), [token.0]);
        token
    });
    let token = token.await.expect("held to the end");
    assert!(server.tokens("k").is_empty());
    let election = client.election("e").campaign(&session, "me").run(|next| async move {
        assert_eq!(server.tokens("e"), [next.0]);
        next
    });
    assert!(election.await.expect("it led to the end") > token);
    assert!(server.tokens("e").is_empty());
}

#[tokio::test]
async fn lost_work_is_dropped_where_it_waits() {
    struct Dropped<'a>(&'a AtomicU32);
    impl Drop for Dropped<'_> {
        fn drop(&mut self) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }
    let server = TestServer::start();
    let (client, session) = session(&server, TTL).await;
    let dropped = AtomicU32::new(0);
    let forced = async |key: &'static str| {
        eventually("it holds", async || !server.tokens(key).is_empty()).await;
        let token = leasehold::Token(server.tokens(key)[0]);
        client.admin().force_release(key, token, "test").immediately().await.expect("held");
    };
    let work = async {
        let _dropped = Dropped(&dropped);
        pending::<()>().await;
    };
    let guard = session.lock("k").await.expect("free");
    let (ended, ()) = soon(async { tokio::join!(guard.run(work), forced("k")) }).await;
    let error = ended.expect_err("an operator ended it");
    assert_eq!((error.kind(), error.code()), (ErrorKind::Lost, ErrorCode::LEASE_LOST));
    assert!(error.message().contains('k') && error.message().contains("operator"), "{error}");
    assert_eq!(dropped.load(Ordering::SeqCst), 1);
    let leads = client.election("e").campaign(&session, "me").run(|_| pending::<()>());
    let (ended, ()) = soon(async { tokio::join!(leads, forced("e")) }).await;
    assert_eq!(ended.expect_err("an operator ended it").kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn a_closed_session_ends_the_work_under_its_locks() {
    let server = TestServer::start();
    let (_client, session) = session(&server, TTL).await;
    let guard = session.lock("k").await.expect("free");
    let (ended, closed) =
        soon(async { tokio::join!(guard.run(pending::<()>()), session.close()) }).await;
    closed.expect("confirmed");
    assert_eq!(ended.expect_err("the session is closed").kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn no_step_is_made_after_a_pause_in_which_the_lock_was_lost() {
    let server = TestServer::start();
    let (_client, session) = session(&server, Duration::from_secs(1)).await;
    let guard = session.lock("k").await.expect("free");
    let pause = guard.remaining() + Duration::from_millis(1);
    let ended = guard.run(async {
        // Stops everything on this thread, like SIGSTOP.
        std::thread::sleep(pause);
        tokio::task::yield_now().await;
        panic!("a step under a lost lock");
    });
    assert_eq!(ended.await.expect_err("it expired").kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn a_lock_that_was_lost_in_the_last_step_is_reported_although_the_work_is_done() {
    let server = TestServer::start();
    let (_client, session) = session(&server, Duration::from_secs(1)).await;
    let guard = session.lock("k").await.expect("free");
    let pause = guard.remaining() + Duration::from_millis(1);
    let ended = guard.run(async { std::thread::sleep(pause) });
    assert_eq!(ended.await.expect_err("it expired").kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn dropping_the_future_ends_the_work_and_releases_the_lock() {
    let server = TestServer::start();
    let (_client, session) = session(&server, TTL).await;
    let work = session.lock("k").run(|_| pending::<()>());
    assert!(tokio::time::timeout(Duration::from_millis(200), work).await.is_err());
    eventually("the lock is released", async || server.tokens("k").is_empty()).await;
}

#[tokio::test]
async fn a_client_counts_what_happens_to_its_locks() {
    let server = TestServer::start();
    let (client, session) = session(&server, TTL).await;
    let guard = session.lock("k").await.expect("free");
    guard.renew().await.expect("held");
    let waiting = session.lock("k").begin();
    let before = client.metrics();
    assert_eq!((before.grants, before.waiting, before.lost), (1, 1, 0));
    assert!(before.connects > before.disconnects && before.renewals > 0, "{before:?}");
    drop(waiting);
    client.admin().force_release("k", guard.token(), "test").immediately().await.expect("held");
    guard.lost().await;
    server.cut();
    eventually("it connects again", async || client.metrics().disconnects > 0).await;
    client.ping().await.expect("it is back");
    let after = client.metrics();
    assert_eq!((after.grants, after.waiting, after.lost), (1, 0, 1));
    assert!(after.connects > before.connects, "{after:?}");
}

#[tokio::test]
async fn the_error_names_a_progress_timeout() {
    let server = TestServer::start();
    let (_client, session) = session(&server, Duration::from_secs(2)).await;
    let guard = session.lock("k").progress_timeout(Duration::from_millis(100)).await.expect("free");
    let lost = guard.lost();
    let error = soon(guard.run(pending::<()>())).await.expect_err("it is stuck");
    assert_eq!(error.message(), "k was lost: no progress was reported in time");
    assert_eq!(lost.await, leasehold::LossCause::Expired);
}

#[tokio::test]
async fn the_error_does_not_blame_the_first_of_several_keys() {
    let server = TestServer::start();
    let (client, session) = session(&server, Duration::from_secs(3)).await;
    let guard = session.lock_all(["a/1", "a/2"]).await.expect("free");
    let token = guard.holds()[1].1;
    client.admin().force_release("a/2", token, "test").immediately().await.expect("held");
    let error = soon(guard.run(pending::<()>())).await.expect_err("an operator ended it");
    assert!(error.message().starts_with("at least one of a/1, a/2 was lost: "), "{error}");
}
