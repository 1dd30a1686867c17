//! Commands that arrive during a quick sync share one entry. A slow disk holds no command back.

use super::*;

/// Returns how many entries four commands take that arrive 200 µs apart.
async fn entries_of_four_commands(sync: Duration) -> u64 {
    let (service, leader) = Service::of_three().await;
    for machine in service.cluster.machines.values() {
        let config = SimDiskConfig { sync_min: sync, sync_max: sync, ..SimDiskConfig::default() };
        machine.disk.borrow().set_config(config);
    }
    let lease = service.open_for(leader, 600_000).await;
    sleep_ms(500).await;
    let last_index = || service.cluster.group(leader).status().last_index;
    let (before, mut answers) = (last_index(), Vec::new());
    for number in 1..=4 {
        answers.push(service.command(leader, acquire(lease, number, 0)));
        SimRt::sleep(Duration::from_micros(200)).await;
    }
    for answer in answers {
        answer.reply("an answer", |_| true).await;
    }
    last_index() - before
}

#[test]
fn commands_wait_only_for_a_quick_sync() {
    for (sync_us, entries) in [(1_500, 2), (10_000, 4)] {
        run(1, async move {
            assert_eq!(entries_of_four_commands(Duration::from_micros(sync_us)).await, entries);
        });
    }
}
