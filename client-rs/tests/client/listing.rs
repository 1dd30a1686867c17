//! Listings of many pages, some of which are asked for ahead.

use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold::ids::ShardId;
use leasehold::keys::KeyPage;
use leasehold::{Client, Guard};
use leasehold_fake::TestServer;
use leasehold_harness::bare::calm;
use leasehold_harness::cluster::{Cluster, Spec};

const KEYS: usize = 3000;

struct Listed {
    server: TestServer,
    client: Client,
    names: Vec<String>,
    _guards: Vec<Guard>,
}

async fn listed(value_len: fn(usize) -> usize) -> Listed {
    let server = TestServer::start();
    let client = Client::connect(&server.endpoint()).await.expect("it connects");
    let session = client.session(Duration::from_secs(600)).expect("a valid TTL");
    let names: Vec<_> = (0..KEYS).map(|n| format!("list/{n:04}")).collect();
    let locks = names.iter().enumerate();
    let locks = locks
        .map(|(n, name)| session.lock(name.as_str()).value(vec![0; value_len(n)]).into_future());
    let guards = try_join_all(locks).await.expect("all are free");
    Listed { server, client, names, _guards: guards }
}

fn names(page: KeyPage) -> Vec<String> {
    page.keys.into_iter().map(|state| state.info.key).collect()
}

#[tokio::test]
async fn a_listing_waits_for_fewer_answers_than_it_has_pages() {
    let it = listed(|_| 0).await;
    assert_eq!(names(it.client.list("list/").limit(usize::MAX).await.unwrap()), it.names);
    // At worst, the pages in flight always arrive together: 1, 3, 8 and 1 of them.
    assert!(it.server.with(|authority| authority.next_pages) <= 4);
}

#[tokio::test]
async fn a_listing_has_each_key_once_wherever_the_pages_ahead_begin() {
    let uneven = |n| if n % 700 < 100 { 1024 } else { n * 7919 % 200 };
    for value_len in [|_| 0, uneven] {
        let it = listed(value_len).await;
        for shift in
            [Some(0), Some(8), Some(9), Some(10), Some(5000), Some(-300), Some(-5000), None]
        {
            it.server.with(move |authority| authority.skip_shift = shift);
            for limit in [257, 1000, KEYS - 1, KEYS, usize::MAX] {
                let page = it.client.list("list/").limit(limit).await.unwrap();
                assert_eq!(page.more, limit < KEYS, "{shift:?} {limit}");
                assert!(names(page) == it.names[..limit.min(KEYS)], "{shift:?} {limit}");
            }
        }
    }
}

#[tokio::test]
async fn a_listing_that_is_limited_by_bytes_can_be_continued() {
    let it = listed(|n| n % 50).await;
    let mut found: Vec<String> = Vec::new();
    loop {
        let after = found.last().cloned().unwrap_or_default();
        let page = it
            .client
            .list("list/")
            .after(after)
            .limit(usize::MAX)
            .max_bytes(500_000)
            .await
            .unwrap();
        let more = page.more;
        assert!(page.keys.len() < KEYS / 2);
        found.extend(names(page));
        if !more {
            break;
        }
    }
    assert_eq!(found, it.names);
}

#[tokio::test]
async fn keys_are_passed_on_one_by_one_until_the_caller_has_enough() {
    let it = listed(|_| 0).await;
    for wanted in [1, 256, 1500, KEYS + 1] {
        let mut found = Vec::new();
        let more = it.client.list("list/").limit(usize::MAX).for_each(|state| {
            found.push(state.info.key);
            if found.len() == wanted { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        assert_eq!(more.await.unwrap(), wanted < KEYS);
        assert!(found == it.names[..wanted.min(KEYS)], "{wanted}");
    }
}

/// Together they want more pages than a client has room for.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_listings_of_several_shards_do_not_wait_for_each_other_forever() {
    let cluster = Cluster::start(Spec { shards: 2, ..calm() }).unwrap();
    let client = cluster.client().await;
    let session = client.session(Duration::from_secs(600)).unwrap();
    // All keys of one shard come first, so the other one's pages wait unused.
    let name = |n| format!("list/{n:05}");
    let of_shard = |shard| {
        let is_there = |name: &String| client.shard_of(name.as_bytes()) == ShardId(shard);
        (shard * 50_000..).map(name).filter(is_there).take(KEYS / 2).collect::<Vec<_>>()
    };
    let held = [of_shard(0), of_shard(1)].concat();
    let locks = held.iter().map(|name| session.lock(name.as_str()).into_future());
    let _guards = try_join_all(locks).await.unwrap();
    let listings = (0..24).map(|_| client.list("list/").limit(usize::MAX).into_future());
    for page in try_join_all(listings).await.unwrap() {
        assert!(names(page) == held, "the listing has other keys than are held");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_held_key_is_missed_while_others_come_and_go_and_the_leader_moves() {
    for shards in [1, 2] {
        let cluster = Cluster::start(Spec { shards, ..calm() }).unwrap();
        let client = cluster.client().await;
        let session = client.session(Duration::from_secs(600)).unwrap();
        let held: Vec<_> = (0..KEYS).map(|n| format!("list/{n:04}")).collect();
        let lock = |name: String| session.lock(name).into_future();
        let _guards = try_join_all(held.iter().cloned().map(lock)).await.unwrap();
        let disturb = async {
            for round in 0..6 {
                let others = (0..300).map(|n| lock(format!("list/{:04}+", round * 400 + n)));
                let others = try_join_all(others).await.unwrap();
                if round == 3 {
                    client.admin().transfer_leader(ShardId(0), None).await.unwrap();
                }
                try_join_all(others.into_iter().map(Guard::release)).await.unwrap();
            }
        };
        let mut disturb = std::pin::pin!(futures_util::future::maybe_done(disturb));
        while disturb.as_mut().take_output().is_none() {
            let mut listing = client.list("list/").limit(usize::MAX).into_future();
            let page = tokio::select! {
                page = &mut listing => page,
                () = disturb.as_mut() => listing.await,
            };
            let mut found = names(page.unwrap());
            assert!(found.is_sorted_by(|one, next| one < next));
            found.retain(|name| !name.ends_with('+'));
            assert!(found == held, "the listing has other keys than are held");
        }
    }
}
