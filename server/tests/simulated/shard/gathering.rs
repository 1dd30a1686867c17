//! Commands that arrive during a quick sync share one entry. On a network disk they wait for little more
//! than one sync at any rate.

use futures_util::future::join_all;
use openraft::Instant as _;

use super::*;

/// Returns how many entries 200 commands take that arrive `apart`, and how many syncs each waits for.
fn stream(sync: Duration, apart: Duration) -> (u64, f64) {
    run(1, async move {
        let (service, leader) = Service::of_three().await;
        for machine in service.cluster.machines.values() {
            let config =
                SimDiskConfig { sync_min: sync, sync_max: sync, ..SimDiskConfig::default() };
            machine.disk.borrow().set_config(config);
        }
        let lease = service.open_for(leader, 600_000).await;
        // The logs and the leader learn how slow the disks have become.
        for _ in 0..300 {
            service.open_for(leader, 600_000).await;
        }
        let last_index = || service.cluster.group(leader).status().last_index;
        let (before, service) = (last_index(), &service);
        let wait = async |number: u32| {
            SimRt::sleep(apart * number).await;
            let began = <SimRt as AsyncRuntime>::Instant::now();
            service
                .command(leader, acquire(lease, number.into(), 0))
                .reply("an answer", |_| true)
                .await;
            began.elapsed()
        };
        let waits: Duration = join_all((1..=200).map(wait)).await.into_iter().sum();
        (last_index() - before, waits.div_duration_f64(200 * sync))
    })
}

#[test]
fn commands_share_an_entry_during_a_quick_sync() {
    let (entries, _) = stream(Duration::from_micros(600), Duration::from_micros(100));
    assert!(entries <= 200 / 4, "{entries}");
}

#[test]
fn a_command_waits_for_little_more_than_one_slow_sync() {
    let syncs = |apart_us| stream(Duration::from_millis(4), Duration::from_micros(apart_us)).1;
    let alone = syncs(20_000);
    for apart_us in [100, 500, 2_000] {
        let more = syncs(apart_us) - alone;
        // If the syncs do not overlap, it is 0.8 at the highest rate.
        assert!(more < 0.5, "{apart_us} µs apart: {more} more than the {alone} of a lone command");
    }
}
