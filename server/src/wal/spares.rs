//! Three tasks beside the flush task: one creates blank segments in advance, one deletes segments
//! that are no longer needed, and one gets the log shortened while it is short of room.
//!
//! The flush task takes spare segments and never creates one. If the disk is full when a spare is
//! created in advance, this is not a failure yet: the log still has room, and a deletion may free
//! some. It becomes a failure when the segment is needed and nothing is left to delete. Any other
//! error is final at once.
//!
//! A running log never takes the last blank segment. The next start needs one before the log can be
//! purged, and the disk may have filled up.
//!
//! A blank segment is filled with zeroes, synced and renamed, and then the directory is synced. Commits wait
//! while the disk writes these zeroes. So a running log sends them to the device in pieces, with pauses. It
//! syncs only at the end, because each sync of a growing file commits the file system's journal.
//!
//! Segments without live entries are deleted once the active segment's opening is durable. The oldest goes
//! first, and each deletion is synced before the next, so that `survey` can tell a deleted file from a lost
//! one. Segments are not reused: that gains only 2 %, and release 0.1.0 relies on their zeroes.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::error::Failure;
use super::header::segment_name;
use super::inner::Inner;
use crate::env::{Disk, Env, within};

/// Number of blank segments that are left for the next start.
const FOR_NEXT_START: usize = 1;
/// A running log's spare is written in pieces of this many bytes, because commits wait behind each
/// piece, and all nodes need a new spare at the same moment.
const PIECE_LEN: u64 = 128 * 1024;
/// Longest pause between two pieces.
const PIECE_PAUSE: Duration = Duration::from_millis(20);
/// A spare grows at least this many times as fast as the log, so it is ready in time.
const SPARE_LEAD: u64 = 2;
/// Interval between two requests for snapshots while the log is short of room.
const ASK_EVERY: Duration = Duration::from_secs(2);
/// Number of requests between two attempts to create a segment on a full disk. Each attempt takes the
/// last free space for a moment. A log that is nearly full tries after each request, because a node
/// without others refuses new locks meanwhile.
const REQUESTS_PER_ATTEMPT: usize = 15;

/// Blank segments that are ready for use.
pub(crate) struct Spares<S> {
    ready: VecDeque<(u64, S)>,
    /// Number of the next segment to create.
    next_number: u64,
    /// Whether the flush task waits for a segment.
    demanded: bool,
    /// Whether the disk was full when a spare was created in advance.
    disk_full: bool,
    /// Whether to try again although the disk was full.
    try_again: bool,
    /// Whether the next spare replaces one that the log has just taken, so that there is no hurry.
    is_replacement: bool,
}

impl<S> Spares<S> {
    /// Creates the list. `ready` must be in ascending order, and `next_number` above all of them.
    pub(crate) fn new(ready: VecDeque<(u64, S)>, next_number: u64) -> Self {
        Self {
            ready,
            next_number,
            demanded: false,
            disk_full: false,
            try_again: false,
            is_replacement: false,
        }
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full
    }
}

impl<E: Env> Inner<E> {
    /// Returns the next blank segment; waits until there is one.
    pub(crate) async fn take_spare(&self) -> Result<(u64, <E::Disk as Disk>::Segment), Failure> {
        self.spares.borrow_mut().demanded = true;
        self.upkeep.notify_all();
        let is_ready = || self.spares.borrow().ready.len() > FOR_NEXT_START;
        self.upkeep.until(|| self.has_failed() || is_ready()).await;
        if let Some(failure) = self.failure() {
            return Err((*failure).clone());
        }
        let mut spares = self.spares.borrow_mut();
        spares.demanded = false;
        spares.is_replacement = true;
        let spare = spares.ready.pop_front().expect("waited for it");
        drop(spares);
        self.upkeep.notify_all();
        Ok(spare)
    }

    fn wants_spare(&self) -> bool {
        let spares = self.spares.borrow();
        let short = spares.ready.len() < self.config.spare_segments + FOR_NEXT_START;
        short && (spares.demanded || !spares.disk_full || spares.try_again)
    }

    /// Creates a blank segment in pieces, between which commits get the disk, and maps it.
    async fn make_segment_gradually(
        &self,
        number: u64,
    ) -> io::Result<(u64, <E::Disk as Disk>::Segment)> {
        let (name, len) = (segment_name(number), self.config.segment_len);
        let stored_before = self.counters.borrow().stored_bytes;
        let due = || {
            let is_urgent = self.has_ended() || self.spares.borrow().demanded;
            let stored = self.counters.borrow().stored_bytes - stored_before;
            if is_urgent { len } else { stored * SPARE_LEAD }
        };
        let next_end = async |filled| {
            within::<E, _>(PIECE_PAUSE, self.progress.until(|| due() >= filled)).await;
            due().max(filled + PIECE_LEN)
        };
        self.disk.create_segment_in_pieces(&name, len, next_end).await?;
        Ok((number, self.disk.open_segment(&name).await?))
    }

    fn has_ended(&self) -> bool {
        self.has_failed() || self.closed.get()
    }
}

/// Creates a blank segment and maps it.
pub(crate) async fn make_segment<D: Disk>(
    disk: &D,
    number: u64,
    len: u64,
) -> io::Result<(u64, D::Segment)> {
    let name = segment_name(number);
    disk.create_segment(&name, len).await?;
    Ok((number, disk.open_segment(&name).await?))
}

/// Keeps spares ready until the log ends.
pub(crate) async fn make_spares<E: Env>(inner: Rc<Inner<E>>) {
    loop {
        inner.upkeep.until(|| inner.has_ended() || inner.wants_spare()).await;
        if inner.has_ended() {
            return;
        }
        let (number, is_replacement) = {
            let mut spares = inner.spares.borrow_mut();
            spares.try_again = false;
            (spares.next_number, std::mem::take(&mut spares.is_replacement))
        };
        let segments = || inner.ledger.borrow().segments_len();
        let segments_before = segments();
        let made = if is_replacement {
            inner.make_segment_gradually(number).await
        } else {
            make_segment(&inner.disk, number, inner.config.segment_len).await
        };
        let is_full = matches!(&made, Err(error) if error.kind() == io::ErrorKind::StorageFull);
        let deletable = || inner.ledger.borrow().deletable().is_some();
        if is_full && (deletable() || segments() < segments_before) {
            inner.upkeep.until(|| inner.has_ended() || !deletable()).await;
            continue;
        }
        let mut spares = inner.spares.borrow_mut();
        match made {
            Ok(segment) => {
                spares.disk_full = false;
                spares.next_number += 1;
                spares.ready.push_back(segment);
                inner.counters.borrow_mut().made_segment(inner.config.segment_len);
            }
            Err(error) if is_full && !spares.demanded => {
                if !std::mem::replace(&mut spares.disk_full, true) {
                    tracing::warn!(%error, "disk full: no room for the next log segment");
                }
            }
            Err(error) => {
                drop(spares);
                inner.fail(Failure::new("make", &segment_name(number), &error));
                return;
            }
        }
        drop(spares);
        inner.upkeep.notify_all();
    }
}

/// While the log is short of room, asks for the snapshots that shorten it, and tries whether the disk
/// has room again.
pub(crate) async fn get_room<E: Env>(inner: Rc<Inner<E>>) {
    loop {
        inner.upkeep.until(|| inner.has_ended() || inner.is_short_of_room()).await;
        for _ in 0..REQUESTS_PER_ATTEMPT {
            if inner.has_ended() {
                return;
            }
            inner.report_pins();
            E::doze(ASK_EVERY).await;
            if inner.is_nearly_full() {
                break;
            }
        }
        inner.spares.borrow_mut().try_again = true;
        inner.upkeep.notify_all();
    }
}

/// Deletes segments that are no longer needed, oldest first, until the log ends.
pub(crate) async fn delete_segments<E: Env>(inner: Rc<Inner<E>>) {
    loop {
        let deletable = || inner.ledger.borrow().deletable();
        inner.upkeep.until(|| inner.has_ended() || deletable().is_some()).await;
        let Some(number) = deletable().filter(|_| !inner.has_ended()) else { return };
        if let Err(error) = inner.disk.remove(&segment_name(number)).await {
            inner.fail(Failure::new("delete", &segment_name(number), &error));
            return;
        }
        inner.ledger.borrow_mut().forget_segment(number);
        // There is room again, so creating a spare may succeed now.
        inner.spares.borrow_mut().disk_full = false;
        inner.upkeep.notify_all();
    }
}
