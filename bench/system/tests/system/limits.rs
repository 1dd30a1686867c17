//! An ordinary program with the Rust library at the limits of real nodes (G9): it repeats its requests,
//! resumes its watches and connects again, and keeps its locks meanwhile. Each test first sees that the
//! node has reached the limit.
//!
//! The program runs only inside `block_on`. In between it is paused, and reads nothing.

use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::watch::{EventKind, Watch, WatchFrom, WatchItem, WatchTarget};
use leasehold::{Client, Config, Session};
use leasehold_harness::bare::{self, until};
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process::{self, POLL};
use leasehold_harness::runtime;
use leasehold_harness::wire::{Wire, refusal};
use leasehold_protocol::ids::ShardId;
use leasehold_protocol::limits::{
    CONNECTION_WATCHES_MAX, LEASE_CLAIMS_MAX, LEASES_MAX, PAGE_LEN_MAX, VALUE_LEN_MAX, WATCHES_MAX,
};
use leasehold_protocol::request::Request;
use leasehold_protocol::watch as wire;
use rustix::process::Signal;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use crate::memory::fill;

/// No lease expires during a test.
const TTL: Duration = Duration::from_mins(10);

fn single() -> Spec {
    Spec { nodes: 1, ..Spec::default() }
}

/// The default configuration, with time for a busy machine.
fn config(cluster: &Cluster) -> Config {
    cluster.client_config().call_timeout(2 * PATIENCE)
}

async fn connect(cluster: &Cluster) -> (Client, Session) {
    let client = Client::with_config(config(cluster)).await.expect("connected");
    let session = client.session(TTL).expect("in range");
    (client, session)
}

/// Lets the program run until `fits` returns true.
async fn run_until(what: &str, mut fits: impl FnMut() -> bool) {
    let deadline = Deadline::after(PATIENCE);
    while !fits() {
        assert!(!deadline.passed(), "within {PATIENCE:?}: {what}");
        sleep(POLL).await;
    }
}

/// Returns a metric's sum over all nodes.
fn metric(cluster: &Cluster, name: &str, label: &str) -> u64 {
    cluster.ids().map(|id| cluster.metric(id, name, label).expect("a page") as u64).sum()
}

fn refusals(cluster: &Cluster) -> u64 {
    metric(cluster, "leasehold_errors_total", "retryable")
}

fn accepted(cluster: &Cluster) -> u64 {
    metric(cluster, "leasehold_connections_accepted_total", "client")
}

fn closed(cluster: &Cluster) -> u64 {
    accepted(cluster).saturating_sub(metric(cluster, "leasehold_connections", "client"))
}

async fn next(watch: &mut Watch) -> WatchItem {
    let item = timeout(PATIENCE, watch.next()).await.expect("an item in time");
    item.expect("no end").expect("the watch goes on")
}

/// Begins a watch of a prefix, and waits until a node serves it.
async fn watch(client: &Client, prefix: &str) -> Watch {
    let mut watch = client.watch(WatchTarget::prefix(prefix), WatchFrom::Now).expect("a key");
    while watch.cursor().is_none() {
        next(&mut watch).await;
    }
    watch
}

/// Returns the next event. There must be no gap before it.
async fn next_event(watch: &mut Watch) -> EventKind {
    loop {
        match next(watch).await {
            WatchItem::Change { mut events, .. } => {
                assert_eq!(events.len(), 1, "{events:?}");
                return events.remove(0).kind;
            }
            gap @ WatchItem::State { .. } => panic!("{gap:?}"),
            _ => {}
        }
    }
}

#[test]
fn acquires_are_repeated_until_a_full_state_has_room() {
    let _slot = process::beside_others();
    let (cluster, _, mut wire) = crate::steady::at_leader(bare::calm().flag("state-max-mib", 1));
    runtime::on_this_thread().block_on(async {
        let (client, session) = connect(&cluster).await;
        let held = session.lock("held").with_own_ttl(TTL).await.expect("free");
        let filler = bare::open_lease(&mut wire, TTL.as_millis() as u32);
        bare::fill_state(&mut wire, &filler);

        // The second session must be opened first, for which there is no room either.
        let newcomer = client.session(TTL).expect("in range");
        let mut waiting = Vec::new();
        for (session, key) in [(&session, "old"), (&newcomer, "new")] {
            let before = refusals(&cluster);
            waiting.push(session.lock(key).wait(PATIENCE).begin());
            run_until("refusals", || refusals(&cluster) >= before + 4).await;
        }
        held.renew().await.expect("renewals need no room");
        assert_eq!(client.metrics().grants, 1);

        bare::outcome(&mut wire, &filler.close());
        for acquiring in waiting {
            acquiring.await.expect("granted").release().await.expect("held");
        }
        held.release().await.expect("held all the time");
    });
}

#[test]
fn a_session_that_wants_more_keys_than_it_may_hold_gets_them_in_turn() {
    // More than its numbers reach, too.
    const MORE: usize = LEASE_CLAIMS_MAX + 100;
    let _slot = process::beside_others();
    let cluster = Cluster::start(single()).expect("a cluster");
    runtime::on_this_thread().block_on(async {
        let (client, session) = connect(&cluster).await;
        let mut first = Vec::new();
        let begun = (0..LEASE_CLAIMS_MAX).map(|number| session.lock(format!("a/{number}")).begin());
        for acquiring in begun.collect::<Vec<_>>() {
            first.push(acquiring.await.expect("free"));
        }
        let turn = |number| {
            let acquiring = session.lock(format!("b/{number}")).begin();
            tokio::spawn(async { acquiring.await?.release().await })
        };
        let mut turns = vec![turn(0)];
        let refused = || metric(&cluster, "leasehold_refusals_total", "lease_full");
        run_until("the acquire is repeated", || refused() >= 2).await;
        turns.extend((1..MORE).map(turn));
        drop(first);
        for turn in turns {
            turn.await.expect("no panic").expect("granted and released");
        }
        assert_eq!(client.metrics().lost, 0);
        assert!(client.list("").await.expect("read").keys.is_empty());
    });
}

#[test]
fn a_full_queue_and_a_full_shard_are_errors_and_cost_no_lock() {
    let _slot = process::beside_others();
    let (cluster, _, mut wire) = crate::steady::at_leader(single().flag("state-max-mib", 1024));
    let program = runtime::with_workers(1);
    let (client, session) = program.block_on(connect(&cluster));
    let held = program.block_on(async { session.lock("k").await.expect("free") });
    let refused = || {
        let newcomer = client.session(TTL).expect("in range");
        let acquire = async { newcomer.lock("k").wait(PATIENCE).await };
        program.block_on(acquire).expect_err("no room").code()
    };
    let ttl_ms = TTL.as_millis() as u32;
    fill::queue(|| bare::connect(cluster.endpoint(1)), "k", ttl_ms);
    assert_eq!(refused(), ErrorCode::QUEUE_FULL);

    let opens = std::iter::repeat_n(bare::open(ttl_ms).1, LEASES_MAX);
    assert_eq!(fill::send(&mut wire, opens).1, Some(ErrorCode::LEASES_FULL));
    assert_eq!(refused(), ErrorCode::LEASES_FULL);
    program.block_on(held.release()).expect("held all the time");
}

#[test]
fn reads_whose_replies_have_no_room_are_repeated() {
    // Of 1 MiB each, and a connection has room for 16.
    const PAGES: usize = 40;
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(single()).expect("a cluster");
    runtime::on_this_thread().block_on(async {
        let (client, session) = connect(&cluster).await;
        let mut held = Vec::new();
        let reader = || session.lock("k").shared().with_own_ttl(TTL).value(vec![7; VALUE_LEN_MAX]);
        for acquiring in (0..PAGE_LEN_MAX).map(|_| reader().begin()).collect::<Vec<_>>() {
            held.push(acquiring.await.expect("shared"));
        }
        let before = refusals(&cluster);
        // All requests must arrive before the first reply stops the node from reading them.
        cluster.signal(1, Signal::STOP).expect("frozen");
        let reads = [(); PAGES].map(|()| tokio::spawn(client.get("k").into_future()));
        for _ in 0..PAGES {
            yield_now().await;
        }
        cluster.signal(1, Signal::CONT).expect("thawed");
        until("reads are refused", || refusals(&cluster) > before);
        for read in reads {
            assert_eq!(read.await.expect("no panic").expect("read").info.holders.len(), held.len());
        }
        assert_eq!(client.metrics().lost, 0);
    });
}

#[test]
fn a_paused_watcher_that_the_node_gives_up_misses_nothing() {
    const KEYS: u32 = 128;
    let _slot = process::beside_others();
    let cluster = Cluster::start(single()).expect("a cluster");
    let (watcher, writer) = (runtime::on_this_thread(), runtime::with_workers(1));
    let guards = writer.block_on(async {
        let (session, mut guards) = (connect(&cluster).await.1, Vec::new());
        let begun = (0..KEYS).map(|number| session.lock(format!("k/{number}")).begin());
        for acquiring in begun.collect::<Vec<_>>() {
            guards.push(acquiring.await.expect("free"));
        }
        guards
    });
    let (client, session) = watcher.block_on(connect(&cluster));
    let held = watcher.block_on(async { session.lock("held").await.expect("free") });
    let mut watch = watcher.block_on(watch(&client, "k"));
    let value = |number: u32| number.to_le_bytes().repeat(VALUE_LEN_MAX / 4);
    let watches = || metric(&cluster, "leasehold_watches", "");

    let mut written = 0;
    for is_disconnected in [false, true] {
        let first = written;
        until("the node serves the watch", || {
            watcher.block_on(async { sleep(POLL).await });
            watches() == 1
        });
        let (before, disconnects) = (closed(&cluster), client.metrics().disconnects);
        while watches() == 1 {
            assert!(written - first < 100 * KEYS, "INVALID: the node does not end the watch");
            let changes =
                guards.iter().zip(written..).map(|(it, number)| it.set_value(value(number)));
            for change in changes.collect::<Vec<_>>() {
                writer.block_on(change).expect("held");
            }
            written += KEYS;
        }
        if is_disconnected {
            until("the node closes the connection", || closed(&cluster) > before);
        }
        let mut seen = Vec::new();
        for _ in first..written {
            let event = watcher.block_on(next_event(&mut watch));
            let EventKind::ValueChanged { value, .. } = event else { panic!("{event:?}") };
            seen.push(u32::from_le_bytes(*value.first_chunk().expect("a number")));
        }
        // The changes of one batch have no order.
        seen.chunks_mut(KEYS as usize).for_each(<[u32]>::sort_unstable);
        assert!(seen.into_iter().eq(first..written), "changes are missing or repeated");
        assert!(!is_disconnected || client.metrics().disconnects > disconnects);
    }
    watcher.block_on(held.release()).expect("held all the time");
}

/// Opens as many watches as the shard serves.
fn take_all_watches(cluster: &Cluster) -> Vec<Wire> {
    let (shard, key, from) = (ShardId(0), b"other".to_vec(), wire::WatchFrom::Now);
    let request = Request::Watch(wire::WatchRequest { shard, prefix: false, key, from });
    let take = |_| {
        let mut wire = bare::connect(cluster.addresses(1).client);
        for _ in 0..CONNECTION_WATCHES_MAX {
            wire.send(&request).expect("sent");
        }
        let answer = wire.recv(Deadline::after(PATIENCE)).expect("connected").expect("an answer");
        assert_eq!(refusal(&answer.1), None);
        wire
    };
    let wires = (0..WATCHES_MAX / CONNECTION_WATCHES_MAX).map(take).collect();
    until("all are served", || metric(cluster, "leasehold_watches", "") == WATCHES_MAX as u64);
    wires
}

#[test]
fn a_watch_that_has_begun_waits_for_room_at_a_node() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(single()).expect("a cluster");
    let program = runtime::on_this_thread();
    let (client, session) = program.block_on(connect(&cluster));
    let mut begun = program.block_on(watch(&client, "k"));
    cluster.kill(1).expect("killed");
    cluster.spawn(1).expect("started again");
    cluster.wait_ready(PATIENCE).expect("ready again");
    let others = take_all_watches(&cluster);

    program.block_on(async {
        let mut new = client.watch(WatchTarget::key("k"), WatchFrom::Now).expect("a key");
        let refused = loop {
            if let Err(error) = new.next().await.expect("an error comes last") {
                break error;
            }
        };
        assert_eq!(refused.code(), ErrorCode::WATCHES_FULL, "the caller decides");
        // The watch says that it is behind, which takes it several attempts.
        while next(&mut begun).await != WatchItem::NoQuorum {}
        let guard = session.lock("k").await.expect("free");
        drop(others);
        let event = next_event(&mut begun).await;
        assert!(matches!(event, EventKind::Granted { token, .. } if token == guard.token()));
    });
}

#[test]
fn a_client_locks_when_a_node_has_room_and_manages_with_one_slot() {
    const PLACES: u64 = 4;
    let _slot = process::beside_others();
    let cluster = Cluster::start(single().flag("client-connections-max", PLACES));
    let cluster = cluster.expect("a cluster");
    let mut others: Vec<_> =
        (0..PLACES).map(|_| bare::occupy(bare::connect(cluster.endpoint(1)))).collect();
    runtime::on_this_thread().block_on(async {
        let before = accepted(&cluster);
        let (client, session) = connect(&cluster).await;
        let locking = tokio::spawn(session.lock("k").into_future());
        run_until("it tries again", || accepted(&cluster) >= before + 3).await;
        assert!(!locking.is_finished());
        others.pop();
        let guard = locking.await.expect("no panic").expect("free");

        // Renewals and releases would have a slot of their own.
        guard.renew().await.expect("held");

        // A watch needs one.
        let mut watch = client.watch(WatchTarget::key("k"), WatchFrom::State).expect("a key");
        while next(&mut watch).await != WatchItem::NoQuorum {}
        guard.release().await.expect("held all the time");
        others.clear();
        while !matches!(next(&mut watch).await, WatchItem::State { .. }) {}
    });
}

#[test]
fn a_client_works_through_a_follower_while_the_leader_has_no_room() {
    const PLACES: u64 = 4;
    let _slot = process::beside_others();
    let (cluster, leader, wire) =
        crate::steady::at_leader(bare::calm().flag("client-connections-max", PLACES));
    let _wire = bare::occupy(wire);
    let _others: Vec<_> =
        (1..PLACES).map(|_| bare::occupy(bare::connect(cluster.endpoint(leader)))).collect();
    runtime::on_this_thread().block_on(async {
        let (client, session) = connect(&cluster).await;
        let mut watch = watch(&client, "k").await;
        let guard = session.lock("k").with_own_ttl(TTL).await.expect("free");
        assert!(matches!(next_event(&mut watch).await, EventKind::Granted { .. }));
        guard.renew().await.expect("held");
        guard.release().await.expect("held");
        assert!(client.metrics().disconnects > 0, "INVALID: the leader refused no connection");
    });
}
