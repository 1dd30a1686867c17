//! Clients that watch, at any node. Some are slow, some pause and continue later, some move to
//! another node with their position, and some start again.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::request::Request;
use leasehold_protocol::watch::UnwatchRequest;
use leasehold_sim_env::rt::{SimRt, SimWorld};
use openraft_rt::{AsyncRuntime, MpscReceiver};

use super::Client;
use crate::coverage::Seen;
use crate::feed::{Feed, Step};
use crate::link::Link;

/// How often a watcher that receives nothing checks its state.
const LOOK: Duration = Duration::from_millis(300);

/// Number of such checks in a row after which it moves to another node.
const SILENT_LOOKS_MAX: u32 = 20;

/// Time limit, after clients and faults have stopped, for reporting all events to a watcher.
const TOLD_LIMIT: Duration = Duration::from_secs(30);

/// Why a watcher left a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Left {
    /// It has received everything.
    Done,
    /// It continues at once, at another node.
    Moves,
    /// It continues later, at any node.
    Stops,
}

/// The revision that a watcher must reach at the end of the run, and the time limit for that.
struct End {
    revision: u64,
    due_ns: u64,
}

impl Client {
    /// Watches until everything that happened before the clients stopped was received.
    pub(super) async fn watch_on(self: Rc<Self>, feed: Rc<Feed>) {
        // A new process has at most the stored position.
        if self.rng.chance(300) {
            feed.begin_anew(&self.rng);
        }
        let (mut node, mut end) = (self.any_node(), None);
        loop {
            let left = match self.connect(node).await {
                Some(link) => self.attend(&feed, &link, &mut end).await,
                None => Left::Moves,
            };
            if left == Left::Done || self.is_through(&feed, &mut end) {
                return;
            }
            let pause_ms = if left == Left::Stops { 3_000 } else { 50 };
            SimRt::sleep(Duration::from_millis(1 + self.rng.below(pause_ms))).await;
            let before = std::mem::replace(&mut node, self.any_node());
            if left == Left::Moves && node != before {
                self.witness.saw(Seen::WatchMoved);
            }
        }
    }

    /// Whether the watch is complete. Reports a violation and gives up after the time limit.
    fn is_through(&self, feed: &Feed, end: &mut Option<End>) -> bool {
        if !self.stop.get() {
            return false;
        }
        let now_ns = SimWorld::current().now_ns();
        let end = end.get_or_insert_with(|| End {
            revision: self.witness.latest(feed.shard),
            due_ns: now_ns + TOLD_LIMIT.as_nanos() as u64,
        });
        if feed.reached(end.revision) {
            return true;
        }
        if now_ns >= end.due_ns {
            let what = format!("{}: not told up to {}", feed.at(), end.revision);
            self.witness.broken("G6", &what);
        }
        now_ns >= end.due_ns
    }

    /// Watches through one connection.
    async fn attend(&self, feed: &Feed, link: &Link, end: &mut Option<End>) -> Left {
        'ask: loop {
            let (id, mut answers) = link.watch(feed.ask());
            let mut silent = 0;
            while silent < SILENT_LOOKS_MAX {
                if self.is_through(feed, end) {
                    return Left::Done;
                }
                match SimRt::timeout(LOOK, answers.recv()).await {
                    Ok(None) => return Left::Stops,
                    Ok(Some(reply)) => {
                        silent = 0;
                        match feed.take(reply) {
                            Step::On => {}
                            Step::Again => continue 'ask,
                            // At the end of the run it leaves wiped nodes, which receive no events
                            // any more.
                            Step::Doubt if !self.stop.get() && self.rng.chance(300) => {}
                            Step::Doubt | Step::Elsewhere => return Left::Moves,
                        }
                    }
                    Err(_) => silent += 1,
                }
                if self.stop.get() {
                    continue;
                }
                match self.rng.below(1_000) {
                    0..15 => link.rest(Duration::from_millis(self.rng.below(3_000))).await,
                    15..25 => return Left::Stops,
                    25..40 => return Left::Moves,
                    40..50 => {
                        // The end of the watch arrives among its answers.
                        let ends = id.map(|id| Request::Unwatch(UnwatchRequest { id }));
                        drop(ends.map(|ends| link.request(&ends)));
                    }
                    50..55 => {
                        feed.begin_anew(&self.rng);
                        return Left::Moves;
                    }
                    _ => {}
                }
            }
            return Left::Moves;
        }
    }
}
