//! Runs the program's work for each partition of a worker, and restarts work that has failed.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Partition, PartitionMonitor, Worker};
use crate::clock::BootTime;
use crate::error::Error;

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// For each partition whose last run has failed: when it failed, and the pause that follows.
#[derive(Default)]
struct Backoff(BTreeMap<u32, (BootTime, Duration)>);

impl Backoff {
    fn record(&mut self, number: u32, began: BootTime, now: BootTime, has_failed: bool) {
        let last = self.0.remove(&number).filter(|_| now.since(began) < PAUSE_MAX);
        if has_failed {
            let pause = last.map_or(PAUSE_MIN, |(_, pause)| PAUSE_MAX.min(2 * pause));
            self.0.insert(number, (now, pause));
        }
    }

    fn remaining(&self, number: u32, now: BootTime) -> Duration {
        self.0.get(&number).map_or(Duration::ZERO, |(at, pause)| at.after(*pause).since(now))
    }
}

/// See `Group::run_restarting`.
pub(super) async fn supervise<E, F>(
    mut worker: Worker,
    stop: impl Future<Output = ()>,
    mut work: impl FnMut(Partition) -> F,
    mut on_error: impl FnMut(u32, E) -> Result<(), E>,
) -> Result<(), E>
where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: From<Error> + Send + 'static,
{
    let (mut stop, mut backoff) = (std::pin::pin!(stop), Backoff::default());
    let mut running = JoinSet::<(u32, BootTime, Result<(), E>)>::new();
    let mut pausing = JoinSet::new();
    let mut result = loop {
        tokio::select! {
            biased;
            () = &mut stop => break Ok(()),
            Some(done) = running.join_next() => match done {
                Ok((number, began, result)) => {
                    backoff.record(number, began, BootTime::now(), result.is_err());
                    if let Err(error) = result.or_else(|error| on_error(number, error)) {
                        break Err(error);
                    }
                }
                Err(task) if task.is_panic() => resume_unwind(task.into_panic()),
                Err(_) => {}
            },
            next = worker.next() => match next {
                Some(Ok(partition)) => {
                    let pause = backoff.remaining(partition.number(), BootTime::now());
                    pausing.spawn(after_pause(partition, pause));
                }
                end => break end.transpose().map(drop).map_err(E::from),
            },
            Some(ready) = pausing.join_next() => if let Ok(Some(partition)) = ready {
                let (number, began) = (partition.number(), BootTime::now());
                let run = while_owned(partition.monitor(), work(partition));
                running.spawn(async move { (number, began, run.await) });
            },
        }
    };
    drop(pausing);
    let left = worker.leave().await.map_err(E::from);
    for (number, _, last) in running.join_all().await {
        result = result.and(last.or_else(|error| on_error(number, error)));
    }
    result.and(left)
}

/// Returns the partition after the pause, or releases it as soon as it must move.
async fn after_pause(partition: Partition, pause: Duration) -> Option<Partition> {
    (pause.is_zero() || timeout(pause, partition.stopping()).await.is_err()).then_some(partition)
}

/// Runs work until it ends or its partition does, which is checked before each step.
async fn while_owned<E>(
    partition: PartitionMonitor,
    work: impl Future<Output = Result<(), E>>,
) -> Result<(), E> {
    let mut work = std::pin::pin!(work);
    let mut ended = std::pin::pin!(partition.ended());
    tokio::select! {
        biased;
        () = &mut ended => Ok(()),
        done = &mut work => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_a_limit_and_healthy_work_resets_it() {
        let mut backoff = Backoff::default();
        let mut pause_after = |number, seconds, has_failed| {
            let now = BootTime(0).after(Duration::from_secs(seconds));
            backoff.record(number, BootTime(0), now, has_failed);
            backoff.remaining(number, now).as_secs()
        };
        assert_eq!([(); 7].map(|()| pause_after(0, 29, true)), [1, 2, 4, 8, 16, 30, 30]);
        assert_eq!(pause_after(1, 0, true), 1);
        assert_eq!(pause_after(0, 30, true), 1);
        assert_eq!([false, true].map(|has_failed| pause_after(0, 0, has_failed)), [0, 1]);
    }
}
