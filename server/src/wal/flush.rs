//! The flush task: group commit.
//!
//! A batch is copied into the map and synced, and only then are its callbacks called, in order, for
//! all shards. Meanwhile the next batch gathers in staging. It follows when that sync has ended, or
//! earlier on a slow disk (`overlap`). The task owns the writer, and gives up a running sync only
//! after a failure: a sync whose result is lost could not be trusted.
//!
//! One `fdatasync` makes the whole batch durable, which has up to `batch_len_max` bytes. On a tmpfs it is
//! skipped. After 100 ms of silence and at the end, the task writes a *seal*, whose `durable_seq` proves that
//! everything before it was durable. After that, the log writes nothing by itself.

use std::future::pending;
use std::rc::Rc;

use leasehold_protocol::ids::ShardId;
use openraft::{AsyncRuntime, Instant as _};
use openraft_rt::Select2;

use super::error::Failure;
use super::inner::Inner;
use super::record::Op;
use super::writer::Writer;
use crate::env::Env;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    Batch,
    Seal,
    Stop,
}

/// Runs until the log is closed or fails.
pub(crate) async fn run<E: Env>(inner: Rc<Inner<E>>, mut writer: Writer<E>) {
    match flush_until_closed(&inner, &mut writer).await {
        Ok(()) => {
            inner.closed.set(true);
            inner.notify_all();
        }
        Err(failure) => inner.fail(failure),
    }
    inner.flushing_since.set(None);
}

async fn flush_until_closed<E: Env>(
    inner: &Inner<E>,
    writer: &mut Writer<E>,
) -> Result<(), Failure> {
    loop {
        inner.flushing_since.set(writer.syncing_since());
        let work = if writer.syncing_since().is_none() {
            next_work(inner, writer.is_sealed()).await
        } else {
            let next_batch = overlapping_batch(inner, writer);
            // The syncs come first, so a new one is polled before the next store.
            if let Select2::First(staged) = E::Rt::select2(writer.end_sync(), next_batch).await {
                complete(inner, staged?)?;
                continue;
            }
            Work::Batch
        };
        refuse_after_failure(inner)?;
        inner
            .flushing_since
            .update(|since| since.or_else(|| Some(<E::Rt as AsyncRuntime>::Instant::now())));
        flush(inner, writer, work).await?;
        if work == Work::Stop {
            return end_syncs(inner, writer).await;
        }
    }
}

/// Resolves when there is a batch whose sync may begin beside the running ones.
fn overlapping_batch<'a, E: Env>(
    inner: &'a Inner<E>,
    writer: &Writer<E>,
) -> impl Future<Output = ()> + use<'a, E> {
    let due = writer.next_sync_in().map(|wait| <E::Rt as AsyncRuntime>::Instant::now() + wait);
    async move {
        if inner.overlap.borrow().interval().is_some() {
            inner.work.until(|| inner.staging.borrow().has_next_batch()).await;
            inner.waiting_since.update(|since| since.or_else(|| Some(openraft::Instant::now())));
        }
        let Some(due) = due else { return pending().await };
        E::Rt::sleep_until(due).await;
    }
}

async fn next_work<E: Env>(inner: &Inner<E>, sealed: bool) -> Work {
    let is_due = || !inner.staging.borrow().is_empty() || inner.closing.get() || inner.has_failed();
    if sealed {
        // A commit position alone also justifies a seal, once the log has been idle for a while.
        inner.work.until(|| is_due() || inner.staging.borrow().has_committed()).await;
    }
    if !is_due() {
        let pause = E::Rt::sleep(inner.config.seal_after);
        if let Select2::Second(()) = E::Rt::select2(inner.work.until(is_due), pause).await {
            return Work::Seal;
        }
    }
    if inner.staging.borrow().is_empty() { Work::Stop } else { Work::Batch }
}

/// Stores the next batch, and begins its sync.
async fn flush<E: Env>(
    inner: &Inner<E>,
    writer: &mut Writer<E>,
    work: Work,
) -> Result<(), Failure> {
    let batch = inner.staging.borrow_mut().begin_batch(inner.config.batch_len_max);
    let mut stored = 0;
    let mut switched = false;
    for (shard, op) in batch {
        if let Some(op) = op {
            if !writer.fits(&op) {
                begin_sync(inner, writer, std::mem::take(&mut stored))?;
                end_syncs(inner, writer).await?;
                writer.switch().await?;
                switched = true;
                if !writer.fits(&op) {
                    return Err(no_room(writer));
                }
            }
            writer.store(shard, op);
        }
        stored += 1;
    }
    if work != Work::Batch && !writer.is_sealed() {
        writer.store(ShardId(0), Op::Seal);
    }
    begin_sync(inner, writer, stored)?;
    if switched {
        inner.report_pins();
    }
    Ok(())
}

fn begin_sync<E: Env>(
    inner: &Inner<E>,
    writer: &mut Writer<E>,
    staged: usize,
) -> Result<(), Failure> {
    match writer.begin_sync(staged) {
        0 => Ok(()),
        durable => complete(inner, durable),
    }
}

async fn end_syncs<E: Env>(inner: &Inner<E>, writer: &mut Writer<E>) -> Result<(), Failure> {
    while writer.syncing_since().is_some() {
        complete(inner, writer.end_sync().await?)?;
    }
    Ok(())
}

/// Acknowledges the oldest `staged` items.
fn complete<E: Env>(inner: &Inner<E>, staged: usize) -> Result<(), Failure> {
    refuse_after_failure(inner)?;
    let durable = inner.staging.borrow_mut().complete(staged);
    for done in durable {
        done(Ok(()));
    }
    inner.progress.notify_all();
    Ok(())
}

/// A spares or deletion task may have recorded a failure, and reported it to every callback.
fn refuse_after_failure<E: Env>(inner: &Inner<E>) -> Result<(), Failure> {
    inner.failure().map_or(Ok(()), |failure| Err((*failure).clone()))
}

fn no_room<E: Env>(writer: &Writer<E>) -> Failure {
    let error = std::io::Error::other("an entry does not fit beside the checkpoint");
    Failure::new("write to", &writer.name(), &error)
}
