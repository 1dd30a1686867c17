//! `leasehold::blocking` against a real cluster, from a program without a runtime.

use std::time::Duration;

use leasehold::blocking::Client;
use leasehold::watch::{WatchFrom, WatchItem, WatchTarget};
use leasehold::{ErrorKind, LossCause};
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::alone;

const TTL: Duration = Duration::from_secs(10);

#[test]
fn a_program_without_a_runtime_locks_leads_and_watches() {
    // It counts the threads of this process.
    let _alone = alone();
    let cluster = Cluster::start(Spec::default()).expect("it starts");
    let client = Client::connect(&cluster.endpoint_list()).expect("it answers");
    let mine = client.session(TTL).expect("in range");
    let theirs = client.session(TTL).expect("in range");

    let guard = mine.lock("blocking").value("mine").acquire().expect("it is free");
    let refused = theirs.lock("blocking").wait(Duration::ZERO).acquire();
    assert_eq!(refused.expect_err("it is held").kind(), ErrorKind::Held);
    // Renewed while this thread does nothing.
    assert_eq!(guard.wait_lost(Duration::from_millis(50)), None);
    assert!(guard.remaining() > TTL / 2);
    guard.set_value("new").expect("it is held");
    let leader = client.leader("blocking").expect("readable").expect("somebody leads");
    assert_eq!((leader.token, leader.value.as_slice()), (guard.token(), b"new".as_slice()));

    let mut watch = client.watch(WatchTarget::key("blocking"), WatchFrom::State).expect("in range");
    let first = watch.next().expect("it goes on").expect("readable");
    assert!(matches!(first, WatchItem::State { .. }), "{first:?}");
    let token = guard.token();
    guard.release().expect("it was held");
    let next = theirs.lock("blocking").acquire().expect("it is free");
    assert!(next.token() > token);

    // A client that is dropped still gives back what it held.
    let other = Client::connect(&cluster.endpoint_list()).expect("it answers");
    let dropped = other.session(TTL).expect("in range").lock("dropped").acquire().expect("free");
    let threads = client_threads();
    drop((other, dropped));
    // Otherwise a program that ends now would leave the lock behind.
    assert_eq!(client_threads(), threads - 1, "the last release was sent");
    let mine = client.session(TTL).expect("in range");
    let given_back = mine.lock("dropped").wait(TTL / 2).acquire();
    given_back.expect("long before the TTL has passed").release().expect("it was held");

    theirs.close().expect("it answers");
    assert_eq!(next.wait_lost(TTL), Some(LossCause::SessionClosed));
    client.close().expect("it answers");
}

/// How many threads of clients this process has.
fn client_threads() -> usize {
    const PF_EXITING: u32 = 4;
    let tasks = std::fs::read_dir("/proc/self/task").expect("this is Linux");
    let flags = |task: std::io::Result<std::fs::DirEntry>| {
        let stat = std::fs::read_to_string(task.ok()?.path().join("stat")).ok()?;
        stat.split_once(" (leasehold) ")?.1.split(' ').nth(6)?.parse::<u32>().ok()
    };
    // The kernel lets a join return before it takes the thread off this list.
    tasks.filter_map(flags).filter(|flags| flags & PF_EXITING == 0).count()
}
