//! The log on machines with pages of 4, 16 and 64 KiB.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::wal_support::{self, A, open, payload, run};
use leasehold_server::env::Disk as _;
use leasehold_sim_env::disk::SimDisk;

const PAGE_LENS: [usize; 3] = [4 << 10, 16 << 10, 64 << 10];

fn disk_with_pages_of(len: usize) -> SimDisk {
    let disk = wal_support::disk();
    disk.set_page_len(len);
    disk
}

#[test]
fn writing_whole_pages_is_no_amplification() {
    for page_len in PAGE_LENS {
        let disk = disk_with_pages_of(page_len);
        let amplification = run(1, async {
            let (log, _) = open(&disk).await;
            for index in 1..=200 {
                log.shard(A).append([(index, payload(index, 200))], |_| {}).unwrap();
                log.shard(A).flush().await.unwrap();
            }
            log.metrics().write_amplification.unwrap()
        });
        assert!(disk.written_bytes().unwrap() >= 200 * page_len as u64, "INVALID: smaller pages");
        assert!((0.8..1.2).contains(&amplification), "{amplification} with pages of {page_len}");
    }
}

/// A sync writes the header and acknowledged records again if they share a page with new records.
/// A power cut may tear that write, which is harmless only because their bytes are the same.
#[test]
fn no_sync_changes_what_an_earlier_one_made_durable() {
    let disk = disk_with_pages_of(64 << 10);
    run(1, async {
        let (log, _) = open(&disk).await;
        let mut before = Vec::new();
        for index in 1..=40 {
            log.shard(A).append([(index, payload(index, 1_000))], |_| {}).unwrap();
            log.shard(A).save_vote(&index.to_le_bytes()).await.unwrap();
            let mut now = disk.read(&disk.list().await.unwrap()[0]).await.unwrap();
            now.truncate(now.iter().rposition(|byte| *byte != 0).unwrap() + 1);
            assert!(now.len() > before.len(), "INVALID: entry {index} is elsewhere");
            assert!(now.starts_with(&before), "entry {index} changed earlier bytes");
            before = now;
        }
    });
}
