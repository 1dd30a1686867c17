//! Paces an open loop from a thread.

use std::ops::Range;

use leasehold_clock::wait::pace;
use leasehold_harness::clock::now_ns;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// Yields the times at which a task's requests are due, each as soon as it has come.
pub(crate) type Schedule = UnboundedReceiver<u64>;

/// Deals `per_s` evenly spaced times a second to `tasks` schedules in turn.
pub(crate) fn start(during_ns: Range<u64>, per_s: f64, tasks: usize) -> Vec<Schedule> {
    let (senders, schedules): (Vec<_>, _) = (0..tasks).map(|_| unbounded_channel()).unzip();
    std::thread::spawn(move || {
        let mut turns = senders.iter().cycle();
        pace(during_ns, per_s, now_ns, |due_ns| {
            turns.next().is_some_and(|it| it.send(due_ns).is_ok())
        });
    });
    schedules
}
