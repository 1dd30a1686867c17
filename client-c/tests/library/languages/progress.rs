//! A holder with a progress timeout keeps its lock only while it reports progress.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, sleep};
use std::time::Duration;

use leasehold_harness::clock::Deadline;

use super::driver::{Call, Driver, Language};
use super::scene::{LONG_TTL, SHORT_TTL, Scene, one_node};

const TIMEOUT: Duration = Duration::from_secs(3);
/// For the expiry and the grant on a starved machine.
const SLACK: Duration = Duration::from_secs(2);

/// A leader, and a standby with the same settings.
struct Pair {
    leader: Arc<Call>,
    /// The leader reports progress until this is dropped.
    alive: Option<Sender<()>>,
    work: Call,
    standby: Call,
    /// A request that came after the standby's, except in a group.
    later: Option<Call>,
}

impl Pair {
    /// `way` is `group`, or one of `Language::ways`.
    fn new(scene: &Scene, driver: &Arc<Driver>, way: &str) -> Self {
        let key = format!("{:?}/{way}", driver.language);
        let options = format!("partitions=1 progress={}", TIMEOUT.as_millis());
        let stand = || {
            let client = scene.connect(driver, SHORT_TTL, &format!("way={way}"));
            match way {
                "group" => client.ask_about("join", &key, &options).ask("next"),
                _ => client.lock(&key, &options),
            }
        };
        let leader = Arc::new(stand());
        leader.number();
        let alive = Some(report_progress(Arc::clone(&leader)));
        let (work, standby) = (leader.ask("work"), stand());
        let later = (way != "group").then(|| {
            scene.rival.await_waiters(&key, 1);
            scene.connect(driver, LONG_TTL, "").lock(&key, "")
        });
        Self { leader, alive, work, standby, later }
    }
}

/// Uses a thread for each leader, so that a slow program delays no other program's reports.
fn report_progress(leader: Arc<Call>) -> Sender<()> {
    let (alive, deadlock) = channel();
    thread::spawn(move || {
        while deadlock.recv_timeout(TIMEOUT / 10) == Err(RecvTimeoutError::Timeout) {
            leader.ask("progress").reply();
        }
    });
    alive
}

#[test]
#[ignore = "external"]
fn a_deadlocked_leader_is_replaced_within_its_timeout_and_ttl() {
    let scene = Scene::new(one_node());
    let mut pairs = Vec::new();
    for driver in &scene.drivers {
        let ways = driver.language.ways().iter().filter(|way| **way != "blocking");
        let ways = ways.chain((driver.language != Language::Go).then_some(&"group"));
        pairs.extend(ways.map(|way| Pair::new(&scene, driver, way)));
    }
    sleep(TIMEOUT + SHORT_TTL);
    for Pair { leader, work, standby, .. } in &pairs {
        assert!(leader.ask("check").number() > 0, "{leader}");
        work.assert_pending();
        standby.assert_pending();
    }

    for pair in &mut pairs {
        pair.alive.take();
    }
    let replaced = Deadline::after(TIMEOUT + SHORT_TTL + SLACK);
    for Pair { leader, standby, later, .. } in &pairs {
        assert!(standby.reply_within(replaced.left()).is_some(), "{leader}, and {standby}");
        assert!(standby.number() > leader.number(), "{standby}");
        // Its wait was longer than the timeout, but has cost it neither its lease nor its place.
        assert!(standby.ask("check").number() > 0, "{standby}");
        later.iter().for_each(Call::assert_pending);
    }
    for Pair { leader, work, .. } in &pairs {
        work.gives(&["lost", "stopping"]);
        leader.ask("check").gives(&["lost"]);
    }
}
