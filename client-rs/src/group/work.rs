//! Runs the program's work for each partition of a worker, and restarts work that has failed.

use std::panic::resume_unwind;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::{Partition, Worker};
use crate::core::Work;
use crate::error::Error;

/// See `Group::run_restarting`. `start` returns the work of a partition, wrapped in `while_owned`.
pub(super) async fn supervise<E: From<Error>, F: Future<Output = Result<(), E>>>(
    mut worker: Worker,
    stop: impl Future<Output = ()>,
    mut start: impl FnMut(Partition) -> F,
    mut on_error: impl FnMut(u32, E) -> Result<(), E>,
) -> Result<(), E> {
    let mut stop = std::pin::pin!(stop);
    let mut running = FuturesUnordered::new();
    let mut result = loop {
        tokio::select! {
            biased;
            () = &mut stop => break Ok(()),
            Some((number, result)) = running.next() => {
                if let Err(error) = Result::or_else(result, |error| on_error(number, error)) {
                    break Err(error);
                }
            }
            next = worker.next() => match next {
                Some(Ok(partition)) => {
                    let number = partition.number();
                    partition.monitor().note_work(Work::Running);
                    let run = start(partition);
                    running.push(async move { (number, run.await) });
                }
                end => break end.transpose().map(drop).map_err(E::from),
            },
        }
    };
    let mut ends = Vec::new();
    // The worker can leave only while its work goes on to its end.
    let drained = async {
        while let Some(end) = running.next().await {
            ends.push(end);
        }
    };
    let (left, ()) = tokio::join!(worker.leave(), drained);
    for (number, last) in ends {
        result = result.and(last.or_else(|error| on_error(number, error)));
    }
    result.and(left.map_err(E::from))
}

/// Runs work until it ends or its partition does, which is checked before each step. Keeps the
/// partition until then, whatever the work has done with its own share of it.
pub(super) async fn while_owned<E>(
    partition: Partition,
    work: impl Future<Output = Result<(), E>>,
) -> Result<(), E> {
    let monitor = partition.monitor();
    tokio::select! {
        biased;
        () = monitor.ended() => Ok(()),
        done = work => {
            monitor.note_work(if done.is_ok() { Work::Finished } else { Work::Failed });
            done.inspect_err(|_| monitor.record_failure())
        }
    }
}

/// Runs work in a task of the caller's tokio runtime, or else in place.
pub(super) async fn in_task<E: Send + 'static>(
    work: impl Future<Output = Result<(), E>> + Send + 'static,
) -> Result<(), E> {
    let Ok(runtime) = Handle::try_current() else { return work.await };
    // Dropping the set cancels the task.
    let mut task = JoinSet::new();
    task.spawn_on(work, &runtime);
    match task.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(task)) if task.is_panic() => resume_unwind(task.into_panic()),
        // The runtime is shutting down.
        _ => Ok(()),
    }
}
