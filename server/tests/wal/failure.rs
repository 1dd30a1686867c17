//! Failing and full disks, limits, and the disk space that a log uses.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::cell::{Cell, RefCell};
use std::io::ErrorKind;
use std::rc::Rc;

use crate::wal_support;
use crate::wal_support::{
    A, B, C, Call, History, Log, open, open_with, payload, random_calls, recover, run, small,
    with_new_log,
};
use leasehold_server::wal::{WalConfig, WalError, WalFailed};
use leasehold_sim_env::disk::{Io, SimDisk, SimDiskConfig, Tear};
use leasehold_sim_env::rt::SimRng;
use leasehold_sim_env::sleep_ms;

const SEGMENT_LEN: u64 = 64 * 1024;

fn append(index: u64, len: usize) -> Call {
    Call::Append { shard: A, index, len }
}

/// Checks that every call returns the latched failure and nothing is written to the disk any more.
async fn assert_latched(log: &Log, kind: ErrorKind, disk: &SimDisk) {
    let failure = log.failed().expect("the failure is latched");
    assert_eq!(failure.kind, kind);
    let expected = Err(WalFailed::Failed(failure.clone()));
    let shard = log.shard(B);
    let syncs = disk.count(Io::Sync);
    assert_eq!(shard.append([(1, payload(1, 10))], |_| panic!("not staged")), expected);
    assert_eq!(shard.save_vote(b"vote").await, expected);
    assert_eq!(shard.truncate_after(None), expected);
    assert_eq!(shard.purge(1, b"log id"), expected);
    assert_eq!(shard.committed(b"log id"), expected);
    assert_eq!(shard.snapshot_mark(b"mark"), expected);
    assert_eq!(shard.flush().await, expected);
    assert_eq!(log.close().await, expected);
    shard.room(1, 1_000_000).await;
    sleep_ms(1000).await;
    assert_eq!(*log.until_failed().await, *failure);
    assert_eq!(disk.count(Io::Sync), syncs, "a failed sync is never tried again");
}

/// Reported in another system: a failed sync is repeated, and "succeeds".
#[test]
fn the_first_failed_sync_is_final() {
    let (disk, history) = with_new_log(small(), async |log, history, disk| {
        history.flushed(log, append(1, 100)).await;
        assert_eq!(history.acked.get(), 1);
        disk.fail(Io::Sync, 0, ErrorKind::Other);
        history.call(log, append(2, 100)).await.unwrap();
        let vote = history.call(log, Call::Vote { shard: B, vote: 3 }).await;
        assert!(matches!(vote, Err(WalFailed::Failed(_))));
        assert_eq!((history.acked.get(), history.errors.get()), (1, 1));
        assert_latched(log, ErrorKind::Other, disk).await;
        let message = log.failed().unwrap().to_string();
        assert!(message.starts_with("sync wal-0000000000000001.seg: simulated"), "{message}");
    });
    disk.lose_power(&[], 0);
    history.check(1, &recover(&disk).unwrap());
}

/// The callbacks of records after the failing flush receive the failure too, in order.
#[test]
fn whatever_waits_is_told_of_the_failure() {
    let told = Rc::new(RefCell::new(Vec::new()));
    with_new_log(WalConfig { batch_len_max: 1, ..small() }, async |log, _, disk| {
        disk.fail(Io::Sync, 2, ErrorKind::Other);
        for index in 1..=6 {
            let told = told.clone();
            let done = move |result: Result<(), _>| told.borrow_mut().push((index, result.is_ok()));
            log.shard(A).append([(index, payload(index, 100))], done).unwrap();
        }
        log.until_failed().await;
    });
    let expected = [(1, true), (2, true), (3, false), (4, false), (5, false), (6, false)];
    assert_eq!(*told.borrow(), expected);
}

/// The n-th operation of each kind fails, during opening or later: nothing acknowledged is lost,
/// nothing is acknowledged afterwards, and the next start succeeds.
#[test]
fn any_operation_may_fail_at_any_time() {
    let kinds = [Io::Read, Io::Create, Io::Sync, Io::SyncNew, Io::Remove, Io::SyncDir];
    let mut failed_opens = 0;
    let mut failed_logs = 0;
    for (io, nth) in kinds.into_iter().flat_map(|io| (0..12).map(move |nth| (io, nth))) {
        let seed = nth * 10 + io as u64;
        let disk = wal_support::disk();
        let history = History::default();
        let calls = random_calls(&SimRng::new(seed), 3, 120, 4000);
        let (first, second) = calls.split_at(60);
        run(seed, async {
            let (log, _) = open(&disk).await;
            play(&log, &history, first).await;
        });
        disk.lose_power_at_random(Tear::Sector);
        // Unacknowledged calls of the first half may be lost: continue from what was recovered.
        let found = recover(&disk).unwrap();
        let kept = history.check(history.acked.get(), &found);
        history.calls.borrow_mut().truncate(kept);
        if kept < 60 {
            continue;
        }
        disk.fail(io, nth, ErrorKind::Other);
        run(seed, async {
            let log = match open_with(small(), &disk).await {
                Ok((log, _)) => log,
                Err(error) => {
                    assert!(matches!(error, WalError::Io { .. } | WalError::Failed(_)), "{error}");
                    failed_opens += 1;
                    return;
                }
            };
            play(&log, &history, second).await;
            failed_logs += usize::from(log.failed().is_some());
        });
        disk.lose_power_at_random(Tear::Sector);
        disk.heal();
        history.check(history.acked.get(), &recover(&disk).unwrap());
    }
    println!("{failed_opens} opens and {failed_logs} logs failed");
    assert!(failed_opens > 10 && failed_logs > 10);
}

/// Makes the calls until one fails, and checks that a failed log acknowledges nothing more.
async fn play(log: &Log, history: &History, calls: &[Call]) {
    for call in calls {
        if history.call(log, call.clone()).await.is_err() {
            assert!(log.failed().is_some());
            let acked = history.acked.get();
            sleep_ms(1000).await;
            assert_eq!(history.acked.get(), acked);
            return;
        }
        if let Call::Purge { .. } = call {
            sleep_ms(2).await;
        }
    }
    drop(log.shard(A).flush().await);
}

fn room_for(segments: u64) -> SimDiskConfig {
    SimDiskConfig { capacity: Some(segments * SEGMENT_LEN), ..SimDiskConfig::default() }
}

/// Writes until the log fails because the disk is full.
async fn fill_disk(log: &Log, history: &History, from: u64, disk: &SimDisk) {
    for index in from.. {
        assert!(index < from + 40, "the disk must be full by now");
        if history.call(log, append(index, 10_000)).await.is_err() {
            break;
        }
        drop(log.shard(A).flush().await);
    }
    assert_latched(log, ErrorKind::StorageFull, disk).await;
}

/// If the disk is full when the spare segment is prepared, that is no failure yet. It becomes one
/// when the segment is needed.
#[test]
fn a_full_disk_is_final_only_when_the_space_is_needed() {
    let disk = wal_support::disk();
    let history = History::default();
    disk.set_config(room_for(3));
    run(1, async {
        let (log, _) = open(&disk).await;
        // The second segment is used, and the third one is for the next start; a fourth does not fit.
        for index in 1..=9 {
            history.flushed(&log, append(index, 10_000)).await;
        }
        sleep_ms(10).await;
        assert!(log.failed().is_none());
        assert_eq!(disk.used_bytes(), 3 * SEGMENT_LEN);
        // Space that a purge frees is used again.
        history.flushed(&log, Call::Purge { shard: A, index: 8 }).await;
        sleep_ms(10).await;
        assert_eq!(log.metrics().segments, 1);
        assert_eq!(disk.used_bytes(), 3 * SEGMENT_LEN, "a spare, ahead of need again");
        for index in 10..=14 {
            history.flushed(&log, append(index, 10_000)).await;
        }
        assert!(log.failed().is_none());
        fill_disk(&log, &history, 15, &disk).await;
    });
    disk.lose_power(&[], 0);
    // A start needs no more space, and gets the log purged.
    run(1, async {
        let (log, found) = open(&disk).await;
        let kept = history.check(history.acked.get(), &found);
        history.calls.borrow_mut().truncate(kept);
        sleep_ms(10).await;
        let asked = Rc::new(Cell::new(false));
        let ask = asked.clone();
        log.on_pin(move |shard, _| ask.set(shard == A));
        assert!(asked.get(), "at once, whatever is pinned");
        let (last, _) = *found[&A].entries.last().unwrap();
        history.flushed(&log, Call::Purge { shard: A, index: last }).await;
        for index in last + 1..last + 20 {
            history.call(&log, append(index, 10_000)).await.unwrap();
            history.flushed(&log, Call::Purge { shard: A, index }).await;
        }
    });
    disk.lose_power(&[], 0);
    history.check(history.acked.get(), &recover(&disk).unwrap());
}

/// A start on a full disk may be interrupted at any moment, and be repeated.
#[test]
fn an_interrupted_start_on_a_full_disk_can_be_repeated() {
    let disk = wal_support::disk();
    let history = History::default();
    disk.set_config(room_for(3));
    run(1, async {
        let (log, _) = open(&disk).await;
        fill_disk(&log, &history, 1, &disk).await;
    });
    disk.lose_power(&[], 0);
    let images = Rc::new(RefCell::new(Vec::new()));
    let taken = images.clone();
    disk.observe(move |disk| taken.borrow_mut().push(disk.image(&[], 0)));
    history.check(history.acked.get(), &recover(&disk).unwrap());
    disk.observe(|_| {});
    // In the last ones the start is complete.
    let mut repeated = 0;
    for image in images.take() {
        image.set_config(room_for(3));
        match recover(&image) {
            Ok(found) => drop(history.check(history.acked.get(), &found)),
            Err(error) => {
                let WalError::Io { source, .. } = &error else { panic!("{error}") };
                assert_eq!(source.kind(), ErrorKind::StorageFull);
                break;
            }
        }
        repeated += 1;
    }
    assert!(repeated > 4, "{repeated} times");
}

/// The segment that is left for the next start has another length by then.
#[test]
fn a_log_on_a_full_disk_opens_also_with_longer_segments() {
    let disk = wal_support::disk();
    let history = History::default();
    disk.set_config(room_for(6));
    run(1, async {
        let (log, _) = open(&disk).await;
        fill_disk(&log, &history, 1, &disk).await;
    });
    disk.lose_power(&[], 0);
    let longer = WalConfig { segment_len: 2 * SEGMENT_LEN, ..small() };
    run(1, async {
        let (log, found) = open_with(longer, &disk).await.unwrap();
        history.check(history.acked.get(), &found);
        let (last, _) = *found[&A].entries.last().unwrap();
        log.shard(A).purge(last, b"log id").unwrap();
        for index in last + 1..last + 20 {
            log.shard(A).append([(index, payload(index, 10_000))], |_| {}).unwrap();
            log.shard(A).purge(index, b"log id").unwrap();
            log.shard(A).flush().await.unwrap();
        }
    });
}

/// Writes 24 MB through 64 KiB segments: segments without live entries must be deleted.
#[test]
fn disk_use_stays_bounded_while_purging() {
    let disk = wal_support::disk();
    let peak = run(1, async {
        let (log, _) = open(&disk).await;
        let mut peak = 0;
        for index in 1..=2400 {
            for shard in [A, B] {
                let entry = [(index, payload(index, 5000))];
                log.shard(shard).append(entry, |result| result.unwrap()).unwrap();
            }
            if index % 20 == 0 {
                log.shard(A).purge(index - 10, b"log id").unwrap();
                log.shard(B).purge(index - 5, b"log id").unwrap();
            }
            log.shard(A).flush().await.unwrap();
            peak = peak.max(disk.used_bytes());
        }
        let metrics = log.metrics();
        assert!(metrics.stored_bytes > 24_000_000);
        assert!(metrics.segments_made > 300);
        peak
    });
    // At most 30 entries of A and 25 of B are live: 55 * 5 KB in 5 segments, plus partly used first
    // and last ones, two blank ones, and one being deleted.
    assert!(peak <= 10 * SEGMENT_LEN, "{} segments", peak / SEGMENT_LEN);
}

/// A shard that never purges is asked for a snapshot. At the limit the log fails rather than fill
/// the disk.
#[test]
fn a_shard_that_pins_too_much_is_named() {
    let config = WalConfig { pin_bytes_max: 4 * SEGMENT_LEN, segments_max: 10, ..small() };
    let asked: Rc<RefCell<Vec<(u32, u64)>>> = Rc::default();
    let (disk, _) = with_new_log(config.clone(), async |log, _, _| {
        let told = asked.clone();
        log.on_pin(move |shard, bytes| told.borrow_mut().push((shard.0, bytes / SEGMENT_LEN)));
        // B writes only once; A keeps purging.
        log.shard(B).append([(1, payload(1, 10))], |_| {}).unwrap();
        let mut index = 0;
        let mut write = async |count: u64| {
            for _ in 0..count {
                index += 1;
                log.shard(A).append([(index, payload(index, 10_000))], |_| {}).unwrap();
                log.shard(A).purge(index - 1, b"log id").unwrap();
                if log.shard(A).flush().await.is_err() {
                    return false;
                }
            }
            true
        };
        assert!(write(20).await);
        assert!(asked.borrow().is_empty(), "{asked:?}");
        assert_eq!(log.shard(B).pinned_bytes(), 3 * SEGMENT_LEN);
        assert_eq!(log.shard(A).pinned_bytes(), 0);
        assert!(write(15).await);
        assert_eq!(asked.borrow()[0], (1, 5), "{asked:?}");
        assert!(asked.borrow().iter().all(|(shard, _)| *shard == B.0), "{asked:?}");
        // A purge releases the pinned segments.
        log.shard(B).purge(1, b"log id").unwrap();
        log.shard(B).flush().await.unwrap();
        sleep_ms(10).await;
        assert_eq!(log.shard(B).pinned_bytes(), 0);
        assert!(log.metrics().segments <= 2);
        // The request for a snapshot is ignored: the limit still holds.
        log.shard(C).append([(1, payload(1, 10))], |_| {}).unwrap();
        assert!(write(35).await);
        let heard = Rc::new(Cell::new(false));
        let hear = heard.clone();
        log.on_pin(move |shard, _| hear.set(shard == C));
        assert!(heard.get(), "asked at once");
        assert!(!write(80).await);
        let message = log.failed().unwrap().to_string();
        assert!(message.contains("10 segments are in use"), "{message}");
    });
    assert!(disk.used_bytes() <= 12 * SEGMENT_LEN);
    // Opening carries the few remaining entries forward, so nothing is pinned any more.
    let raised = WalConfig { segments_max: 20, ..config };
    run(1, async {
        let (log, _) = open_with(raised, &disk).await.unwrap();
        assert_eq!(log.shard(C).pinned_bytes(), 0);
        sleep_ms(100).await;
        assert_eq!(log.metrics().segments, 1);
    });
}

/// A log that failed because it had too many segments can be opened again however often that
/// happens, and a purge makes it usable again.
#[test]
fn a_log_at_its_bound_can_be_opened_and_purged() {
    let disk = wal_support::disk();
    let config = WalConfig { segments_max: 6, ..small() };
    let mut index = 0;
    for failures in 0..10 {
        run(failures, async {
            let (log, _) = open_with(config.clone(), &disk).await.unwrap();
            loop {
                index += 1;
                let entry = [(index, payload(index, 10_000))];
                let staged = log.shard(A).append(entry, |_| {});
                if staged.is_err() || log.shard(A).flush().await.is_err() {
                    let message = log.failed().unwrap().to_string();
                    assert!(message.starts_with("add a segment to the log"), "{message}");
                    break;
                }
            }
        });
        disk.kill_process();
        // The entry that did not fit was never stored.
        let image = disk.image(&[], 0);
        let recovered = run(1, async { open_with(config.clone(), &image).await.unwrap().1 });
        index = recovered[&A].entries.last().unwrap().0;
    }
    run(1, async {
        let (log, _) = open_with(config, &disk).await.unwrap();
        log.shard(A).purge(index, b"log id").unwrap();
        log.shard(A).flush().await.unwrap();
        sleep_ms(100).await;
        assert_eq!(log.metrics().segments, 1);
    });
}

/// Whoever pins anything is asked for a snapshot until there is room again.
#[test]
fn a_log_that_is_nearly_full_gets_itself_shortened() {
    let config = WalConfig { segments_max: 8, ..small() };
    with_new_log(config, async |log, _, _| {
        let asked = Rc::new(Cell::new(0));
        let count = asked.clone();
        log.on_pin(move |_, _| count.set(count.get() + 1));
        let mut index = 0;
        while !log.shard(A).is_nearly_full() {
            index += 1;
            log.shard(A).append([(index, payload(index, 10_000))], |_| {}).unwrap();
            log.shard(A).flush().await.unwrap();
        }
        assert_eq!(log.metrics().segments, 7);
        sleep_ms(10_000).await;
        assert!(asked.get() >= 3, "asked {} times", asked.get());
        log.shard(A).purge(index, b"log id").unwrap();
        log.shard(A).flush().await.unwrap();
        sleep_ms(100).await;
        assert!(!log.shard(A).is_nearly_full());
    });
}

/// Somebody else frees space on a full disk, and the log notices it before it needs the space.
#[test]
fn a_disk_with_room_again_is_noticed() {
    let disk = wal_support::disk();
    disk.set_config(room_for(1));
    run(1, async {
        let (log, _) = open(&disk).await;
        sleep_ms(100).await;
        assert!(log.shard(A).is_disk_full());
        disk.set_config(room_for(3));
        sleep_ms(60_000).await;
        assert!(!log.shard(A).is_disk_full());
        assert_eq!(disk.used_bytes(), 3 * SEGMENT_LEN);
    });
}

#[test]
fn staging_is_bounded_and_says_busy() {
    let config = WalConfig { staged_len_max: 30_000, ..small() };
    with_new_log(config, async |log, _, _| {
        let shard = log.shard(A);
        let acked = Rc::new(Cell::new(0));
        let count = |acked: &Rc<Cell<u64>>| {
            let acked = acked.clone();
            move |result: Result<(), WalFailed>| {
                result.unwrap();
                acked.set(acked.get() + 1);
            }
        };
        shard.append([(1, payload(1, 10_000))], count(&acked)).unwrap();
        shard.append([(2, payload(2, 10_000))], count(&acked)).unwrap();
        let busy = shard.append([(3, payload(3, 10_000))], |_| panic!("not staged"));
        assert!(matches!(busy, Err(WalFailed::Busy { staged_len_max: 30_000, .. })), "{busy:?}");
        // The limit on staged entries does not apply to votes.
        shard.save_vote(b"vote").await.unwrap();
        shard.append([(3, payload(3, 10_000))], count(&acked)).unwrap();
        shard.append([(4, payload(4, 10_000))], count(&acked)).unwrap();
        shard.room(1, 10_000).await;
        shard.append([(5, payload(5, 10_000))], count(&acked)).unwrap();
        shard.flush().await.unwrap();
        assert_eq!(acked.get(), 5);
        // A batch longer than the limit is accepted when nothing else is staged; otherwise it could
        // never be written.
        shard.room(4, 40_000).await;
        let many = (6..=9).map(|index| (index, payload(index, 10_000)));
        shard.append(many, count(&acked)).unwrap();
        shard.flush().await.unwrap();
        assert_eq!(acked.get(), 6);
        let long = shard.append([(10, payload(10, 16 * 1024 + 1))], |_| panic!("not staged"));
        assert_eq!(long, Err(WalFailed::TooLong { len: 16_385, len_max: 16_384 }));
        shard.append([(10, payload(10, 16 * 1024))], count(&acked)).unwrap();
        log.close().await.unwrap();
        assert_eq!(acked.get(), 7);
        assert_eq!(shard.append([], |_| {}), Err(WalFailed::Closed));
        assert_eq!(shard.flush().await, Err(WalFailed::Closed));
    });
}

/// One flush covers all shards, and callbacks run in the order of staging.
#[test]
fn a_flush_is_shared_and_callbacks_keep_order() {
    with_new_log(small(), async |log, _, _| {
        let order: Rc<RefCell<Vec<u64>>> = Rc::default();
        let tell = |number: u64| {
            let order = order.clone();
            move |result: Result<(), WalFailed>| {
                result.unwrap();
                order.borrow_mut().push(number);
            }
        };
        let before = log.metrics().syncs;
        // The first append may be flushed alone; the others wait for that flush and share the next
        // one.
        for number in 0..99 {
            let (shard, index) = ([A, B, C][number as usize % 3], 1 + number / 3);
            log.shard(shard).append([(index, payload(number, 20))], tell(number)).unwrap();
            if number == 0 {
                sleep_ms(0).await;
            }
        }
        log.shard(A).append([], tell(99)).unwrap();
        log.shard(B).flush().await.unwrap();
        assert_eq!(*order.borrow(), (0..=99).collect::<Vec<u64>>());
        let syncs = log.metrics().syncs - before;
        assert!(syncs <= 2, "{syncs} syncs for 99 appends");
        // A callback without entries is called even if nothing is staged.
        log.shard(A).append([], tell(100)).unwrap();
        sleep_ms(10).await;
        assert_eq!(order.borrow().last(), Some(&100));
        // A callback may use the log.
        let (again, done, nested) = (log.shard(A), tell(101), tell(102));
        let append_again = move |result| {
            done(result);
            again.append([(34, payload(34, 10))], nested).unwrap();
        };
        log.shard(C).append([(34, payload(34, 10))], append_again).unwrap();
        sleep_ms(10).await;
        assert_eq!(order.borrow()[101..], [101, 102]);
    });
}

#[test]
#[should_panic(expected = "entry 3 does not follow")]
fn a_gap_between_entries_is_a_bug_of_the_caller() {
    with_new_log(small(), async |log, _, _| {
        log.shard(A).append([(1, payload(1, 10))], |_| {}).unwrap();
        drop(log.shard(A).append([(3, payload(3, 10))], |_| {}));
    });
}
