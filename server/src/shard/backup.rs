//! Sends a shard's state for a backup: the leader freezes it after a read-index round, and then
//! returns it part by part on request.
//!
//! A frozen state shares its tables with the live one until one of them changes, so it takes memory
//! as long as it is kept. Bounds: at most `OPEN_MAX` backups at once, whose states together are not larger
//! than one may become, each dropped after `IDLE_MAX` without a request. A backup that was read to its
//! end is dropped earlier if a new one needs its place; if there is none, the new one is refused with
//! `busy`. A backup is lost when the process
//! ends, and does not move with the leadership: its reader must start again with this shard.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use leasehold_core::snapshot::Encoder;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::reply::{BackupReply, BackupShard, Reply};
use leasehold_protocol::request::{BackupRequest, Request};
use openraft::AsyncRuntime;

use super::{Origin, Shard};
use crate::env::{Clock, Env, MonoTime};
use crate::reply::ReplyTo;

/// Maximum number of backups of one shard in progress.
const OPEN_MAX: usize = 4;
/// Time without a request after which a backup is dropped.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Number of bytes from which on a part is complete.
const PART_LEN: usize = 256 * 1024;

/// The backups of one shard that are in progress.
#[derive(Default)]
pub(super) struct Backups {
    open: BTreeMap<u64, Open>,
    /// The last ticket issued.
    newest: u64,
}

impl Backups {
    /// Makes room for one more backup, of a state of this size, and returns whether there is room.
    /// Backups that were read to their end are kept only for repeated requests, so the least recently
    /// used one of them may be dropped.
    fn make_room(&mut self, size: usize, size_max: usize) -> bool {
        let unread = self.open.values().filter(|open| !open.last.last);
        let frozen: usize = unread.map(|open| open.size).sum();
        if frozen > 0 && frozen + size > size_max {
            return false;
        }
        if self.open.len() < OPEN_MAX {
            return true;
        }
        let done = self.open.iter().filter(|(_, open)| open.last.last);
        let oldest = done.min_by_key(|(_, open)| open.used).map(|(ticket, _)| *ticket);
        oldest.is_some_and(|ticket| self.open.remove(&ticket).is_some())
    }

    /// Returns a ticket that is not 0 and that this process never repeats. It contains the time and
    /// the node's id, so that a request that reaches another process is not answered from another
    /// backup.
    fn ticket(&mut self, now: MonoTime, node: NodeId) -> u64 {
        self.newest = (now.0 << 8 | node.0 & 0xff).max(self.newest + (1 << 8));
        self.newest
    }
}

struct Open {
    encoder: Encoder,
    /// Size of the frozen state.
    size: usize,
    about: BackupShard,
    /// The last part that was sent, for a repeated request.
    last: BackupReply,
    used: MonoTime,
}

impl Open {
    /// Returns the requested part if it is the next one, or the last one again.
    fn part(&mut self, part: u32) -> Option<Reply> {
        if part == self.last.part + 1 && !self.last.last {
            self.advance(part);
        }
        (part == self.last.part).then(|| Reply::Backup(self.last.clone()))
    }

    fn advance(&mut self, part: u32) {
        let mut bytes = Vec::new();
        let mut last = false;
        while bytes.len() < PART_LEN && !last {
            match self.encoder.next() {
                Some(chunk) => bytes.extend_from_slice(&chunk),
                None => last = true,
            }
        }
        self.last = BackupReply { about: self.about, part, last, bytes, ticket: self.last.ticket };
    }
}

impl<E: Env> Shard<E> {
    pub(super) fn backup(self: &Rc<Self>, request: BackupRequest, to: ReplyTo, origin: Origin) {
        let Some(leadership) = self.leads() else {
            if let Some(leader) = self.elsewhere(origin) {
                let timeout_ms = request.timeout_ms;
                return self.forward(leader, Request::Backup(request), timeout_ms, to);
            }
            return to.error(ErrorCode::NOT_LEADER, self.leader());
        };
        if request.ticket != 0 {
            return self.continue_backup(request, &to);
        }
        let Some(room) = self.room() else { return self.busy(&to) };
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            match shard.barrier(leadership, request.timeout_ms).await {
                Ok(()) => shard.begin_backup(&to),
                Err(code) => shard.fail(&to, code),
            }
            drop(room);
        });
    }

    fn continue_backup(&self, request: BackupRequest, to: &ReplyTo) {
        let mut backups = self.backups.borrow_mut();
        let part = backups.open.get_mut(&request.ticket).and_then(|open| {
            open.used = self.clock.now();
            open.part(request.part)
        });
        match part {
            Some(reply) => to.send(&reply),
            None => to.error(ErrorCode::BACKUP_GONE, NodeId(0)),
        }
    }

    /// Freezes the state and sends its first part. The caller has just confirmed the leadership.
    fn begin_backup(self: &Rc<Self>, to: &ReplyTo) {
        let size = self.state.borrow().size();
        if !self.backups.borrow_mut().make_room(size, self.state_size_max) {
            return self.busy(to);
        }
        let (encoder, about) = {
            let state = self.state.borrow();
            (Encoder::redacted(&state), state.about())
        };
        let ticket = self.backups.borrow_mut().ticket(self.clock.now(), self.peers.node());
        let last = BackupReply { about, ticket, part: 0, last: false, bytes: Vec::new() };
        let mut open = Open { encoder, size, about, last, used: self.clock.now() };
        open.advance(0);
        to.send(&Reply::Backup(open.last.clone()));
        self.backups.borrow_mut().open.insert(ticket, open);
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move { shard.drop_when_idle(ticket).await });
    }

    async fn drop_when_idle(&self, ticket: u64) {
        loop {
            let idle = match self.backups.borrow().open.get(&ticket) {
                None => return,
                Some(open) => self.clock.now().since(open.used),
            };
            if idle >= IDLE_MAX {
                break;
            }
            E::Rt::sleep(IDLE_MAX.saturating_sub(idle)).await;
        }
        self.backups.borrow_mut().open.remove(&ticket);
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::State;
    use leasehold_protocol::ids::ShardId;

    use super::*;

    #[test]
    fn unread_states_together_are_no_larger_than_one_may_become() {
        let mut backups = Backups::default();
        let state = State::new(ShardId(0));
        let open = |backups: &mut Backups, size, last| {
            let last =
                BackupReply { about: state.about(), ticket: 0, part: 0, last, bytes: vec![] };
            let (encoder, used) = (Encoder::redacted(&state), MonoTime(0));
            let ticket = backups.ticket(used, NodeId(1));
            backups.open.insert(ticket, Open { encoder, size, about: state.about(), last, used });
        };
        assert!(backups.make_room(200, 100), "there is always room for one");
        open(&mut backups, 60, false);
        assert!(backups.make_room(40, 100) && !backups.make_room(41, 100));
        open(&mut backups, 40, true);
        assert!(backups.make_room(40, 100), "the second one was read");
    }
}
