//! Frozen copies of the state, which backups and watches read in parts.

use std::time::Duration;

use leasehold_harness::process;
use leasehold_harness::wire::refusal;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Revision, ShardId};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{BackupRequest, Request};
use leasehold_protocol::watch::{WatchFrom, WatchRequest};

use crate::memory::fill;
use crate::memory::rig::{Rig, TTL_MS, Witness, single};
use leasehold_harness::bare;

/// Longer than new watches share a copy even though there is room for another.
const SHARED_FOR: Duration = Duration::from_millis(1_100);

/// Begins backups and reads none to its end. Returns how many the node allows.
fn begin_backups(rig: &Rig) -> Option<usize> {
    let mut wire = rig.connect(1);
    let (shard, timeout_ms) = (ShardId(0), bare::TIMEOUT_MS);
    let begin = Request::Backup(BackupRequest { shard, ticket: 0, part: 0, timeout_ms });
    let mut answers = (0..10).map(|_| refusal(&wire.call(&begin, bare::LIMIT).expect("an answer")));
    answers.position(|code| code.inspect(|code| assert_eq!(*code, ErrorCode::BUSY)).is_some())
}

/// Returns the revision of the copy that a new watch of all keys reads.
fn watched_revision(rig: &Rig) -> Revision {
    let (shard, from) = (ShardId(0), WatchFrom::State);
    let watch = Request::Watch(WatchRequest { shard, prefix: true, key: Vec::new(), from });
    match rig.connect(1).call(&watch, bare::LIMIT).expect("an answer") {
        Reply::WatchState(page) if page.more => page.revision,
        reply => panic!("not the first of several pages: {reply:?}"),
    }
}

/// Returns whether two watches read the same copy, although the state changes between them.
fn watches_share_a_copy(rig: &Rig, witness: &mut Witness) -> bool {
    let first = watched_revision(rig);
    witness.check(rig);
    std::thread::sleep(SHARED_FOR);
    watched_revision(rig) == first
}

#[test]
fn a_full_state_is_copied_once_for_backups_and_once_for_watches() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(single()) else { return };
    let (mut witness, mut wire) = (Witness::new(&rig), rig.connect(1));
    let lease = bare::open_lease(&mut wire, TTL_MS);
    fill::send(&mut wire, fill::values(lease, u64::MAX).into_iter().take(4));
    assert_eq!(begin_backups(&rig), Some(4));
    assert!(!watches_share_a_copy(&rig, &mut witness), "a small state has room for more");
    witness.check_restart(&mut rig);

    fill::fill(&rig, fill::values);
    assert_eq!(begin_backups(&rig), Some(1));
    assert!(watches_share_a_copy(&rig, &mut witness));
    witness.check_restart(&mut rig);
}
