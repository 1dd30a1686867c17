//! Locks outlast an outage of the network between all clients and a healthy cluster.

use std::thread::{self, sleep};
use std::time::Duration;

use leasehold::Client;
use leasehold_harness::cluster::{Cluster, Place, Spec};
use leasehold_harness::network::{self, Block, Host};
use leasehold_harness::{bare, process, runtime, stall};

const HOLDERS: u32 = 60;

/// Returns how many holders lose their locks. Each has its own client, and their renewals are spread evenly.
fn losses(ttl: Duration, percent_of_ttl: u32, how: Block) -> usize {
    let spec = Spec { place: Place::Hosts { clients: 1 }, ..Spec::default() };
    let cluster = Cluster::start(spec).expect("a cluster");
    let network = cluster.network();
    let _inside = network.enter(Host::Client(1)).expect("entered");
    let runtime = runtime::with_workers(1);
    let guards = runtime.block_on(async {
        let mut turns = tokio::time::interval(ttl / 3 / HOLDERS);
        let mut guards = Vec::new();
        for holder in 0..HOLDERS {
            turns.tick().await;
            let client = Client::with_config(cluster.client_config()).await.expect("connected");
            guards.push(
                client
                    .session(ttl)
                    .expect("in range")
                    .lock(format!("key/{holder}"))
                    .await
                    .expect("free"),
            );
        }
        guards
    });
    sleep(ttl / 2);

    let outage = ttl * percent_of_ttl / 100;
    thread::scope(|scope| {
        for node in (1..=3).map(Host::Node) {
            scope.spawn(move || {
                network.block_for(Host::Client(1), node, how, outage).expect("blocked");
            });
        }
    });
    sleep(ttl + ttl / 10);
    guards.iter().filter(|guard| guard.remaining().is_zero()).count()
}

#[test]
fn an_outage_of_55_percent_of_the_ttl_costs_no_lock() {
    if !network::available() {
        return;
    }
    let _slots = process::alone();
    // With 1 s, all clients have a tenth of a second to reconnect. Unoptimised and on one thread, they can
    // need longer, so the short TTLs are for the long form, with `--release` on an idle machine.
    let ttls_s = bare::scaled(&[5][..], &[1, 2, 5]);
    for how in [Block::Drop, Block::Reject] {
        for ttl in ttls_s.iter().copied().map(Duration::from_secs) {
            stall::unless_stalled(ttl / 50, || {
                assert_eq!(losses(ttl, 55, how), 0, "{ttl:?}, {how:?}");
            });
        }
    }
}

#[test]
fn an_outage_of_a_whole_ttl_costs_every_lock() {
    if !network::available() {
        return;
    }
    let _slot = process::beside_others();
    for how in [Block::Drop, Block::Reject] {
        assert_eq!(losses(Duration::from_secs(2), 200, how), HOLDERS as usize, "{how:?}");
    }
}
