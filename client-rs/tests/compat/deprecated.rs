//! The deprecated methods behave as they did in release f5a26d6.
#![allow(deprecated, clippy::unwrap_used)]

use std::time::Duration;

use leasehold::{
    AcquireError, CallError, Client, Cursor, EndReason, Error, ErrorCode, ErrorKind, Failure,
    Freshness, HoldState, LeaseId, LossCause, MemberChange, NodeId, Session, ShardId, Token,
    WatchFrom, WatchTarget, YieldAsked, parse_endpoints,
};
use leasehold_harness::bare::calm;
use leasehold_harness::cluster::Cluster;

const TTL: Duration = Duration::from_secs(60);
const FRESH: Freshness = Freshness::Linearizable;

#[test]
fn errors_convert_without_loss() {
    let failure = Failure { token: Token(7), rest_ms: Some(30), ..Failure::of(ErrorCode::DELAYED) };
    let error = Error::from(AcquireError::from(failure.clone()));
    assert_eq!((error.kind(), error.holder()), (ErrorKind::Delayed, Some(Token(7))));
    assert_eq!(error.retry_after(), Some(Duration::from_millis(30)));
    assert_eq!(error.failure(), Some(failure.clone()));
    assert_eq!(error.to_string(), CallError::from(error.clone()).to_string());
    assert_eq!(AcquireError::from(error), AcquireError::Delayed(failure));
}

#[test]
fn the_code_selects_the_variant() {
    let acquire = |code| AcquireError::from(Error::from(code));
    assert!(matches!(acquire(ErrorCode::LEASE_DEAD), AcquireError::Lost(_)));
    assert!(matches!(acquire(ErrorCode::ALREADY_HELD), AcquireError::Refused(_)));
    assert!(matches!(acquire(ErrorCode::NO_QUORUM), AcquireError::Unavailable(_)));
    assert!(matches!(acquire(ErrorCode::DEADLINE), AcquireError::Unknown(_)));
    let call = |code| CallError::from(Error::from(code));
    assert!(matches!(call(ErrorCode::KEY_EMPTY), CallError::Refused(_)));
    assert!(matches!(call(ErrorCode::NO_QUORUM), CallError::Unavailable(_)));
    assert!(matches!(call(ErrorCode::DEADLINE), CallError::Unknown(_)));
}

#[test]
fn endpoints_are_parsed() {
    assert_eq!(parse_endpoints(" a:1, b:2,a:1,").unwrap(), ["a:1", "b:2"]);
    assert_eq!(parse_endpoints("a").unwrap_err().failure(), None);
}

/// The parts share one cluster, because starting it takes longer than all of them.
#[tokio::test]
async fn deprecated_methods_work_with_a_cluster() {
    let cluster = Cluster::start(calm()).expect("a cluster");
    let client = cluster.client().await;
    let mine = client.labelled_session(TTL, "mine").unwrap();
    let theirs = client.labelled_session(TTL, "theirs").unwrap();
    let parts = async {
        acquire(&mine, &theirs).await;
        wait_in_line(&mine, &theirs).await;
        watch_holds(&client, &mine).await;
        ask_to_yield(&client, &mine).await;
        read_keys(&client, &mine, &theirs).await;
        list_sessions(&client).await;
        resume_a_watch(&client).await;
        operate(&client, &mine).await;
    };
    tokio::time::timeout(2 * TTL, Box::pin(parts)).await.expect("no call hangs");
}

async fn acquire(mine: &Session, theirs: &Session) {
    let guard = mine.lock("{a}1").acquire().await.unwrap();
    let refused = theirs.lock("{a}1").try_acquire().await;
    assert!(matches!(refused, Err(AcquireError::Held(_))), "{refused:?}");
    let refused = theirs.lock_all(["{a}1", "{a}2"]).try_acquire().await;
    assert!(matches!(refused, Err(AcquireError::Held(_))), "{refused:?}");
    let late = theirs.lock("{a}1").wait(Duration::from_millis(10)).acquire().await;
    assert!(matches!(late, Err(AcquireError::TimedOut(_))), "{late:?}");
    guard.release().await.unwrap();

    let all = theirs.lock_all(["{a}1", "{a}2"]).acquire().await.unwrap();
    assert_eq!(all.holds().len(), 2);
    let each = mine.lock_each(["a4", "a3"]).acquire().await.unwrap();
    assert_eq!([each[0].key(), each[1].key()], ["a3", "a4"]);
    assert!(!mine.lock("a5").own_lease(TTL).acquire().await.unwrap().is_renewed());
}

async fn wait_in_line(mine: &Session, theirs: &Session) {
    let guard = mine.lock("{q}1").acquire().await.unwrap();
    let first = theirs.lock("{q}1").begin();
    let ticket = first.ticket();
    let mut places = ticket.places(Duration::ZERO);
    let place = places.next().await.unwrap().expect("it waits");
    assert_eq!((place.position, place.waiters_total), (0, 1));
    assert_eq!(place.holders[0].token, guard.token());
    assert_eq!(ticket.place().await.unwrap().map(|place| place.waiters_total), Some(1));
    guard.release().await.unwrap();
    let guard = first.granted().await.unwrap();
    assert_eq!(places.next().await.unwrap(), None);
    assert_eq!(ticket.place().await.unwrap(), None);

    let all = mine.lock_all(["{q}1", "{q}2"]).begin();
    let place = all.ticket().places(Duration::ZERO).next().await.unwrap().expect("it waits");
    assert_eq!(place.holders[0].token, guard.token());
    guard.release().await.unwrap();
    assert_eq!(all.granted().await.unwrap().holds().len(), 2);
}

async fn watch_holds(client: &Client, mine: &Session) {
    let guard = mine.lock("w1").acquire().await.unwrap();
    let mut watch = guard.watch();
    assert_eq!((watch.token(), watch.mode()), (guard.token(), guard.mode()));
    assert!(watch.state() == HoldState::Held && watch.remaining() > Duration::ZERO);
    guard.release().await.unwrap();
    assert_eq!(watch.state(), HoldState::Lost(LossCause::SessionClosed));
    assert_eq!(watch.changed().await, None);

    let leadership = client.election("w2").campaign(mine, "v").await.unwrap();
    let (mut watch, token) = (leadership.watch(), leadership.token());
    let forced = client.force_release("w2", token, "anna", "stuck", true).await.unwrap();
    assert_eq!((forced.token, forced.passed_on), (token, true));
    let end = client.get("w2").await.unwrap().info.last_end.expect("a hold has ended");
    assert_eq!(end.reason, EndReason::Forced { who: "anna".into(), why: "stuck".into() });
    // A renewal tells the client of the loss.
    let other = mine.lock("{w2}other").acquire().await.unwrap();
    other.renew().await.unwrap();
    while !matches!(watch.changed().await.expect("it was not released"), HoldState::Lost(_)) {}
    assert_eq!(watch.lost().await, LossCause::Forced);
}

async fn ask_to_yield(client: &Client, mine: &Session) {
    let guard = mine.lock("y1").acquire().await.unwrap();
    let all = mine.lock_all(["{y}2", "{y}3"]).acquire().await.unwrap();
    let leadership = client.election("y4").campaign(mine, "v").await.unwrap();
    assert_eq!(all.watch().token(), all.holds()[0].1);
    let mut streams = [
        ("y1", guard.yields().unwrap()),
        ("{y}3", all.yields().unwrap().remove(1)),
        ("y4", leadership.yields().unwrap()),
    ];
    for (key, yields) in &mut streams {
        client.ask_yield(*key, yields.token(), "ben", "a deploy", TTL).await.unwrap();
        let asked = YieldAsked { who: "ben".into(), why: "a deploy".into(), within: TTL };
        assert_eq!(yields.next().await.unwrap(), Some(asked));
    }
    let refused = client.ask_yield("y1", guard.token(), &"x".repeat(129), "why", TTL).await;
    assert_eq!(refused.unwrap_err().failure().code, ErrorCode::LABEL_TOO_LONG);
    guard.release().await.unwrap();
    assert_eq!(streams[0].1.next().await.unwrap(), None);
}

async fn read_keys(client: &Client, mine: &Session, theirs: &Session) {
    let _all = mine.lock_all(["{r}2", "{r}3", "{r}4"]).acquire().await.unwrap();
    let _mine = mine.lock("{r}1").shared().acquire().await.unwrap();
    let _theirs = theirs.lock("{r}1").shared().acquire().await.unwrap();
    let read = client.get_with("{r}1", FRESH).await.unwrap();
    assert!(!read.stale && client.get_with("{r}1", Freshness::Stale).await.unwrap().stale);
    let [first, second] = &read.info.holders[..] else { panic!("{read:?}") };
    let rest = client.get_after("{r}1", first.lease, FRESH).await.unwrap().info.holders;
    assert_eq!(rest.iter().map(|holder| holder.token).collect::<Vec<_>>(), [second.token]);

    let listing = client.list_after(b"{r}", b"{r}1", 2, FRESH).await.unwrap();
    let keys: Vec<_> = listing.keys.iter().map(|key| key.info.key.as_str()).collect();
    assert_eq!((keys, listing.more), (vec!["{r}2", "{r}3"], true));
    assert_eq!(client.list_after(b"{r}", b"", 0, FRESH).await.unwrap().keys, []);
    let page = client.list_page(read.shard, b"{r}", b"{r}2", 1, FRESH).await.unwrap();
    assert_eq!((page.keys.len(), page.keys[0].key.as_str(), page.more), (1, "{r}3", true));
    let refused = client.list_page(read.shard, b"{r}", b"x", 1, FRESH).await;
    assert_eq!(refused.unwrap_err().failure().code, ErrorCode::PAGE_OF_OTHER_QUERY);
}

/// Expects a lease of both sessions in the shard of `{r}`.
async fn list_sessions(client: &Client) {
    let shard = client.shard_of(b"{r}");
    let page = client.sessions_page(shard, LeaseId(0), 1).await.unwrap();
    assert_eq!((page.sessions.len(), page.more), (1, true));
    let lease = page.sessions[0].lease;
    let next = client.sessions_after(shard, lease, 1).await.unwrap();
    assert!(next.len() == 1 && next[0].1.lease > lease, "{next:?}");
    let all = client.sessions(100).await.unwrap();
    assert!(all.iter().any(|(_, session)| session.label == "theirs"), "{all:?}");
    assert_eq!(client.sessions(0).await.unwrap(), []);
}

async fn resume_a_watch(client: &Client) {
    let mut watch = client.watch(WatchTarget::key("c"), WatchFrom::State).unwrap();
    watch.next().await.expect("an item").unwrap();
    let cursor = watch.cursor().expect("the state was reported");
    assert_eq!(Cursor::parse(&cursor.to_string()), Ok(cursor));
    assert!(matches!(Cursor::parse("nonsense"), Err(CallError::Refused(_))));
}

async fn operate(client: &Client, mine: &Session) {
    let _permit = mine.lock("o").permits(1, 2).acquire().await.unwrap();
    client.set_limit("o", 5, "anna").await.unwrap();
    assert_eq!(client.get("o").await.unwrap().info.limit, 5);

    let shard = ShardId(0);
    let part = client.begin_backup(shard).await.unwrap();
    assert_eq!((part.about.shard, part.part), (shard, 0));
    // The state fits into one part.
    assert!(matches!(client.continue_backup(&part).await, Err(CallError::Refused(_))));

    assert_eq!(client.members().await.unwrap().members.len(), 3);
    let refused = client.change_members(MemberChange::Remove { node: NodeId(9) }).await;
    assert_eq!(refused.unwrap_err().failure().code, ErrorCode::NOT_A_MEMBER);
    let refused = client.transfer_leader(shard, Some(NodeId(9))).await;
    assert_eq!(refused.unwrap_err().failure().code, ErrorCode::NO_SUCH_NODE);
    assert_eq!(client.status().await.unwrap().nodes.len(), 3);
    assert_eq!(client.spread_leaders().await.unwrap().failed, []);
}
