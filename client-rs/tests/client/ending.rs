//! The blocking API in the destructor of a thread-local, when those of tokio and others are gone. A panic
//! there aborts the process.

use std::cell::RefCell;
use std::time::Duration;

use leasehold::blocking::{Client, Guard};
use leasehold::watch::{WatchFrom, WatchTarget};
use leasehold_fake::TestServer;

const TTL: Duration = Duration::from_secs(600);
const MOMENT: Duration = Duration::from_millis(5);

/// Runs its code when it is dropped.
struct AtEnd(Option<Box<dyn FnOnce()>>);

impl Drop for AtEnd {
    fn drop(&mut self) {
        self.0.take().expect("it was set")();
    }
}

thread_local! {
    static AT_END: RefCell<AtEnd> = const { RefCell::new(AtEnd(None)) };
}

fn try_lock(endpoint: &str, key: &str) -> Guard {
    let session = Client::connect(endpoint).expect("connected").session(TTL).expect("in range");
    session.lock(key).wait(Duration::from_secs(30)).acquire().expect("it is free")
}

fn use_every_call(endpoint: &str, guard: Guard) {
    assert!(!guard.is_wanted() && !guard.wait_wanted(MOMENT).expect("held"));
    assert_eq!(guard.wait_lost(MOMENT), None);
    guard.set_value("ending").expect("held");
    guard.release().expect("held");

    let client = Client::connect(endpoint).expect("connected");
    let session = client.session(TTL).expect("in range");
    let _late = session.lock("late").acquire().expect("free");
    assert!(client.leader("late").expect("read").is_some() && !client.shares_cpu());
    let mut watch = client.watch(WatchTarget::key("late"), WatchFrom::State).expect("accepted");
    watch.next().expect("an item").expect("the state");
    session.close().expect("confirmed");
    client.close().expect("confirmed");
}

#[test]
fn every_blocking_call_works_while_its_thread_ends() {
    let server = TestServer::start();
    let endpoint = server.endpoint();
    let thread = std::thread::spawn(move || {
        // Used first, and so destroyed last.
        AT_END.with_borrow(|_| ());
        let (dropped, released) = (try_lock(&endpoint, "dropped"), try_lock(&endpoint, "released"));
        let at_end = move || {
            drop(dropped);
            use_every_call(&endpoint, released);
        };
        AT_END.with_borrow_mut(|it| it.0 = Some(Box::new(at_end)));
    });
    thread.join().expect("it ends well");
    for key in ["dropped", "released", "late"] {
        drop(try_lock(&server.endpoint(), key));
    }
}
