//! Limits how many tests run real clusters at the same time, in all test programs of a checkout.
//!
//! The limit consists of file locks, so a test that is killed gives its share back.

use std::fs::{self, File};
use std::thread::sleep;

use crate::documents::root;
use crate::process::POLL;

/// Number of clusters that run side by side. Their `io_uring` rings must fit into the usual limit
/// of 8 MiB of locked memory, which all processes of a user share.
const SLOTS: usize = 3;

/// Set by `.ci/tier` while it shares the machine on behalf of a whole test program.
const SHARING_VAR: &str = "LEASEHOLD_SHARES_MACHINE";

/// A test's share of the machine, returned on drop.
#[derive(Debug)]
#[must_use]
pub struct Slots(Vec<File>);

/// Waits until the calling test may run beside a few others.
pub fn beside_others() -> Slots {
    let machine = open("machine");
    machine.lock_shared().expect("files can be locked");
    // Only the first test in the queue polls.
    let queue = open("queue");
    queue.lock().expect("files can be locked");
    let _first = Slots(vec![queue]);
    loop {
        let mut slots = (0..SLOTS).map(|slot| open(&slot.to_string()));
        if let Some(slot) = slots.find(|slot| slot.try_lock().is_ok()) {
            return Slots(vec![slot, machine]);
        }
        sleep(POLL);
    }
}

/// Waits until the calling test has the machine to itself: it causes a heavy load, or depends on
/// short delays. Other tests may overtake it, so that no slot stays empty meanwhile.
pub fn alone() -> Slots {
    assert!(std::env::var_os(SHARING_VAR).is_none(), "move this test to the tier `alone`");
    let machine = open("machine");
    machine.lock().expect("files can be locked");
    Slots(vec![machine])
}

fn open(name: &str) -> File {
    let dir = root().join("target/tmp/slots");
    // Reading suffices for a lock, also if another user has created the file.
    let path = dir.join(name);
    let file = File::open(&path).or_else(|_| fs::create_dir_all(&dir).and(File::create(&path)));
    file.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

impl Drop for Slots {
    fn drop(&mut self) {
        // Closing is not enough while a child has a copy of the descriptor.
        for file in &self.0 {
            let _ = file.unlock();
        }
    }
}
