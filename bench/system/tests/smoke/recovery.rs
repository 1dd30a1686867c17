//! The manual's recipes run side by side, and all of them work again after each command of an
//! operator and after each outage. The test repeats no request, and restarts only what has failed.

mod events;
mod recipes;
mod runner;

use leasehold_harness::process::beside_others;
use leasehold_harness::skip;

use self::events::{Event, Storage};
use self::runner::Runner;
use crate::site::Site;

/// Raises and lowers the capacity that the workers state, which is 3.
const MORE_PERMITS: Event = Event::Command("set-limit workers/images 4");
const FEWER_PERMITS: Event = Event::Command("set-limit workers/images 2");

const ALL_EVENTS: &[Event] = &[
    MORE_PERMITS,
    FEWER_PERMITS,
    Event::Command("request-release trading/eu --reason test"),
    Event::Command("force-release trading/eu --reason test --yes"),
    Event::Command("transfer-leader"),
    Event::RollingRestart,
    Event::NodeKilled,
    Event::NodeEmptied,
    Event::PowerCut,
    Event::Restore,
    // The others expect the first three nodes.
    Event::NodeReplaced,
];

fn judge(storage: Storage, shards: u32, events: &[Event]) {
    if !skip::installed(&["python3", "bash", "cc"]) {
        return;
    }
    let _slot = beside_others();
    let flags = format!(" --storage {storage:?}").to_lowercase();
    let home = tempfile::tempdir().expect("a directory");
    let mut site = Site::start_with(home, 3, &flags, &format!("shards = {shards}\n"));
    let mut runner = Runner::new(&site);
    let mut failures = Vec::new();
    for event in events {
        println!("{event:?}");
        runner.prepare();
        event.apply(&mut site, storage);
        for failure in runner.failures() {
            // At once, because a later event may panic.
            println!("{storage:?}, {shards} shards, after {event:?}: {failure}");
            failures.push(failure);
        }
    }
    assert!(failures.is_empty(), "recipes have failed {} times", failures.len());
}

#[test]
#[ignore = "external"]
fn slow_recipes_outlast_a_new_capacity_and_the_loss_of_all_data() {
    judge(Storage::Memory, 4, &[MORE_PERMITS, Event::PowerCut]);
}

macro_rules! whole_table {
    ($($name:ident: $storage:ident, $shards:literal;)*) => {$(
        #[test]
        #[ignore = "extended"]
        fn $name() {
            judge(Storage::$storage, $shards, ALL_EVENTS);
        }
    )*};
}

whole_table! {
    on_lasting_disks_with_one_shard: Lasting, 1;
    on_lasting_disks_with_four_shards: Lasting, 4;
    on_local_disks_with_one_shard: Local, 1;
    on_local_disks_with_four_shards: Local, 4;
    in_memory_with_one_shard: Memory, 1;
    in_memory_with_four_shards: Memory, 4;
}
