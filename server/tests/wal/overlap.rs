//! The log on a network disk, where several syncs run at once and end in any order.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::cell::RefCell;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use leasehold_server::wal::WalConfig;
use leasehold_sim_env::disk::{Io, SimDisk, SimDiskConfig};
use leasehold_sim_env::rt::SimRt;
use openraft::{AsyncRuntime, Instant as _};

use crate::wal_support::{A, Call, History, Log, network_disk, open_with, payload, recover, run};

const STEP: Duration = Duration::from_micros(170);

/// Opens a log that has seen how slow its disk is.
async fn open(disk: &SimDisk) -> Log {
    let config = WalConfig { segment_len: 1 << 20, ..WalConfig::default() };
    open_with(config, disk).await.unwrap().0
}

/// Appends one entry in each `STEP` until the log fails. Their lengths leave every kind of gap in a page.
async fn stream(log: &Log, history: &History, count: u64, mut after_each: impl FnMut()) {
    for index in 1..=count {
        let append = Call::Append { shard: A, index, len: index as usize * 16 % 4_200 };
        if history.call(log, append).await.is_err() {
            return;
        }
        SimRt::sleep(STEP).await;
        after_each();
    }
}

/// Returns how many syncs a record of a steady stream waits for on average, and the bytes of the log.
fn cost(sync: Duration, page_len: usize) -> (f64, u64) {
    let disk =
        SimDisk::new(1, SimDiskConfig { sync_min: sync, sync_max: sync, ..Default::default() });
    disk.set_page_len(page_len);
    run(1, async {
        let (log, waits) = (open(&disk).await, Rc::new(RefCell::new(Duration::ZERO)));
        for index in 1..=500 {
            let (waits, began) = (waits.clone(), <SimRt as AsyncRuntime>::Instant::now());
            let done = move |_| *waits.borrow_mut() += began.elapsed();
            log.shard(A).append([(index, payload(index, 100))], done).unwrap();
            SimRt::sleep(STEP).await;
        }
        log.close().await.unwrap();
        (waits.take().div_duration_f64(500 * sync), log.metrics().stored_bytes)
    })
}

#[test]
fn a_record_waits_for_little_more_than_one_slow_sync() {
    let (syncs, bytes) = cost(Duration::from_millis(2), 4 << 10);
    assert!((1.0..1.2).contains(&syncs), "{syncs}");
    assert!(bytes > 500_000, "INVALID: no padding in {bytes} bytes");
}

#[test]
fn a_disk_of_a_millisecond_overlaps_at_most_2500_syncs_a_second() {
    let (syncs, bytes) = cost(Duration::from_millis(1), 4 << 10);
    assert!((1.0..1.3).contains(&syncs), "{syncs}");
    // Each sync has one page.
    let per_second = (bytes / 4096) as f64 / (500 * STEP).as_secs_f64();
    assert!((2_000.0..2_600.0).contains(&per_second), "{per_second}");
}

#[test]
fn a_fast_disk_and_large_pages_get_no_padding() {
    for (sync_us, page_len) in [(500, 4 << 10), (2_000, 16 << 10), (2_000, 64 << 10)] {
        let (syncs, bytes) = cost(Duration::from_micros(sync_us), page_len);
        assert!(syncs > 1.3 && bytes < 80_000, "{sync_us} µs, {page_len}: {syncs}, {bytes}");
    }
}

#[test]
fn no_record_is_acknowledged_before_all_earlier_syncs_have_ended() {
    let (disk, history, mut images) = (network_disk(7), History::default(), Vec::new());
    run(1, async {
        let cut_power = || images.push((history.acked.get(), disk.image(&[], 0)));
        stream(&open(&disk).await, &history, 270, cut_power).await;
    });
    assert!(disk.overtaken_syncs() > 5, "INVALID: the syncs ended in order");
    images.dedup_by_key(|(acked, _)| *acked);
    for (acked, image) in images {
        history.check(acked, &recover(&image).unwrap());
    }
}

#[test]
fn the_failure_of_any_running_sync_is_final() {
    for nth in 0..24 {
        let (disk, history) = (network_disk(nth), History::default());
        run(1, async {
            let log = open(&disk).await;
            disk.fail(Io::Sync, nth, ErrorKind::Other);
            stream(&log, &history, 200, || {}).await;
            assert!(log.failed().is_some(), "the failure of sync {nth} was lost");
        });
        assert!(history.errors.get() > 0);
        disk.lose_power(&[], 0);
        history.check(history.acked.get(), &recover(&disk).unwrap());
    }
}
