//! Paces an open loop from a thread. Tokio's timer counts whole milliseconds, and would add one or
//! two to every latency.

use std::ops::Range;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::tasks::time_until;

/// Yields the times at which a task's requests are due, each as soon as it has come.
pub(crate) type Schedule = UnboundedReceiver<u64>;

/// Deals `per_s` evenly spaced times a second to `tasks` schedules in turn.
pub(crate) fn start(during_ns: Range<u64>, per_s: f64, tasks: usize) -> Vec<Schedule> {
    let (senders, schedules): (Vec<_>, _) = (0..tasks).map(|_| unbounded_channel()).unzip();
    std::thread::spawn(move || {
        for (number, sender) in senders.iter().cycle().enumerate() {
            let due_ns = during_ns.start.saturating_add((number as f64 * 1e9 / per_s) as u64);
            if due_ns >= during_ns.end {
                break;
            }
            std::thread::sleep(time_until(due_ns));
            if sender.send(due_ns).is_err() {
                break;
            }
        }
    });
    schedules
}
