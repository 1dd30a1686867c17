//! The alerts for slow and for full disks, with a disk of the node's own: an image in a loop device,
//! which the kernel slows down.

use std::fs;
use std::io::Write as _;
use std::path::Path;

use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;
use leasehold_harness::slow_disk::SlowDisk;

use crate::monitoring::MINUTE;
use crate::monitoring::scrapes::{Scrapes, has_promtool};
use leasehold_harness::bare::{self, until};
use leasehold_harness::mounts::{may_mount, mounted};

/// The mount needs the image to be outside of the directory.
const IMAGE: &str = "truncate -s 64M \"$0.image\"; mkfs.ext4 -q -m 0 \"$0.image\"; \
                     mount -o loop \"$0.image\" \"$0\"; exec \"$@\"";

#[test]
fn slow_and_full_disks_raise_alerts() {
    let _slot = process::beside_others();
    if !has_promtool() || !may_mount() {
        return;
    }
    if !Path::new("/dev/loop-control").exists() {
        leasehold_harness::skip::skipped("there are no loop devices here");
        return;
    }
    // Declared first, so that it is dropped after the process.
    let disk;
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("wal-segment-mib", 8);
    let mut cluster = Cluster::prepare(spec).expect("directories");
    let command = mounted(&cluster, 1, IMAGE);
    cluster.spawn_as(1, command).expect("started");
    cluster.wait_ready(PATIENCE).expect("ready");
    let mut scrapes = Scrapes::default();
    scrapes.take(&cluster, MINUTE);
    scrapes.check(&[("LeaseholdDisk", false)]);

    // The node's mounts are its own; this is how others see them.
    let pid = cluster.pid(1).expect("it runs");
    let dir = format!("/proc/{pid}/root{}", cluster.data_dir(1).display());
    let free = cluster.metric(1, "leasehold_disk_free_bytes", "").expect("a page");
    let filler = vec![1; free as usize - (4 << 20)];
    let mut file = fs::File::create(Path::new(&dir).join("filler")).expect("created");
    file.write_all(&filler).and_then(|()| file.sync_all()).expect("written");
    scrapes.take(&cluster, MINUTE);
    scrapes.check(&[("LeaseholdDisk", true)]);

    disk = match SlowDisk::new(Path::new(&dir), 10) {
        Ok(disk) => disk,
        Err(error) => {
            return leasehold_harness::skip::unavailable("disk throttling", &error);
        }
    };
    disk.slow_down(pid).expect("moved");
    let mut wire = bare::connect(cluster.addresses(1).client);
    let mut lease = bare::open_lease(&mut wire, 600_000);
    let slow = |cluster: &Cluster| {
        let syncs = |name, label| cluster.metric(1, name, label).expect("a page");
        syncs("leasehold_wal_sync_seconds_count", "")
            - syncs("leasehold_wal_sync_seconds_bucket", "le=\"0.05\"")
    };
    let before = slow(&cluster);
    let mut number = 1;
    until("ten syncs were slow", || {
        let grant = bare::grant(&mut wire, &lease, number, "slow");
        bare::outcome(&mut wire, &lease.release(number + 2, "slow", grant.token));
        lease.floor = number + 2;
        number += 3;
        slow(&cluster) >= before + 10.0
    });
    scrapes.take(&cluster, 2);
    scrapes.check(&[("LeaseholdSlowSyncs", true)]);
}
