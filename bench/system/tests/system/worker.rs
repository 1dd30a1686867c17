//! A client that is stopped for longer than its TTL: no call that starts after it resumes reports
//! the lock as held, and the store refuses its stale token (G1, G2).

use std::time::Duration;

use leasehold_check::history::{FaultKind, Recorder};
use leasehold_check::{Needs, Verdict, fence};
use leasehold_fake::{Faults, TestServer};
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;
use leasehold_harness::store::{SlowRoad, Store};
use leasehold_harness::worker::{Event, Order, Settings, Worker};
use rustix::process::Signal;

const TTL_MS: u64 = 2_000;
const ROUNDS: usize = 2;

/// Writes to the store and returns whether the store accepted it.
fn write(worker: &mut Worker, text: &str) -> bool {
    let order = Order::Write(text.into());
    let wrote = worker.ask(&order, PATIENCE, |event| match event {
        Event::Wrote { taken, .. } => Some(*taken),
        _ => None,
    });
    wrote.expect("the store answers")
}

#[test]
fn a_client_stopped_past_its_ttl_knows_it_when_it_wakes() {
    let _slot = process::beside_others();
    let cluster = Cluster::start(Spec::default()).expect("a cluster");
    stop_clients(&cluster.endpoint_list());
}

/// The same test on a fake node in this process: a failure here is a fault of the client or the
/// harness, not of the server.
#[test]
fn a_client_stopped_past_its_ttl_knows_it_on_a_fake_node() {
    let _slot = process::beside_others();
    let node = TestServer::with_faults(Faults { ttl_percent: Some(100), ..Faults::default() });
    stop_clients(&node.endpoint());
}

fn stop_clients(endpoints: &str) {
    let recorder = Recorder::new();
    let store = Store::start(recorder.clone()).expect("a store");
    let road = SlowRoad::open().expect("a road");
    let start = |name: &str| {
        Worker::asking(&Settings {
            name: name.to_owned(),
            endpoints: endpoints.to_owned(),
            key: "stopped".to_owned(),
            ttl_ms: TTL_MS,
            store: store.addr(),
            slow_road: road.addr().expect("an address"),
        })
    };

    let mut holder = start("first");
    let mut token = holder.granted();
    assert!(write(&mut holder, "before"));
    for round in 0..ROUNDS {
        let mut heir = start("next");
        // The delay differs in each round, so that the stop hits a renewal at different moments.
        std::thread::sleep(Duration::from_millis(300 * round as u64));
        recorder.fault(FaultKind::ClientStopped, 0);
        holder.signal(Signal::STOP).expect("stopped");
        let stopped_ns = now_ns();
        let next = heir.granted();
        assert!(next > token, "{next} after {token}");
        assert!(write(&mut heir, "by the heir"));
        let past_ttl = Duration::from_millis(TTL_MS + 100);
        std::thread::sleep(past_ttl.saturating_sub(Duration::from_nanos(now_ns() - stopped_ns)));

        // This order waits in the pipe, so that the first thing the resumed client does is to check
        // the lock.
        holder.order(&Order::Check).expect("ordered");
        holder.signal(Signal::CONT).expect("continued");
        let held = holder.ask(&Order::Check, PATIENCE, |event| match event {
            Event::State { held, remaining_ms, .. } => Some(*held || *remaining_ms > 0),
            _ => None,
        });
        assert!(!held.expect("it answers"), "a woken client reports the lock held");
        assert!(!write(&mut holder, "too late"), "the store took a stale token");
        assert_eq!(store.newest("stopped").expect("written").text, "by the heir");
        (holder, token) = (heir, next);
    }
    let report = fence::check(
        &recorder.history(),
        &Needs { stale_refused: ROUNDS as u64, ..Needs::default() },
    );
    assert_eq!(report.verdict(), Verdict::Ok, "{report}");
    println!("{report}");
}
