//! Runs the program's work for each partition of a worker, and restarts work that has failed.

use std::collections::BTreeMap;
use std::panic::resume_unwind;

use leasehold_protocol::ids::Token;
use tokio::task::JoinSet;

use super::{Partition, PartitionMonitor, Worker};
use crate::error::Error;

/// The partitions whose tasks are running. Dropping the worker's future interrupts their work.
#[derive(Default)]
struct Unfinished(BTreeMap<Token, PartitionMonitor>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        for partition in self.0.values() {
            partition.interruption().report();
        }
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
    let mut stop = std::pin::pin!(stop);
    let mut running = JoinSet::<(u32, Token, Result<(), E>)>::new();
    // Dropped before the tasks, which release the partitions.
    let mut unfinished = Unfinished::default();
    let mut result = loop {
        tokio::select! {
            biased;
            () = &mut stop => break Ok(()),
            Some(done) = running.join_next() => match done {
                Ok((number, token, result)) => {
                    unfinished.0.remove(&token);
                    if let Err(error) = result.or_else(|error| on_error(number, error)) {
                        break Err(error);
                    }
                }
                Err(task) if task.is_panic() => resume_unwind(task.into_panic()),
                Err(_) => {}
            },
            next = worker.next() => match next {
                Some(Ok(partition)) => {
                    let (number, token) = (partition.number(), partition.token());
                    unfinished.0.insert(token, partition.monitor());
                    let run = while_owned(partition.monitor(), work(partition));
                    running.spawn(async move { (number, token, run.await) });
                }
                end => break end.transpose().map(drop).map_err(E::from),
            },
        }
    };
    let left = worker.leave().await.map_err(E::from);
    for (number, _, last) in running.join_all().await {
        result = result.and(last.or_else(|error| on_error(number, error)));
    }
    result.and(left)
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
        done = &mut work => done.inspect_err(|_| partition.record_failure()),
    }
}
