//! What one watcher has received of one shard, in the form that the checker of G6 takes, and the
//! position from which it continues.
//!
//! It survives the client's process, because received events stay received. A *life* is a sequence
//! without gaps, across any number of connections, nodes and cursors.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use leasehold_check::watch::{WatchItem, Watched};
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::{Revision, ShardId};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::shard::shard_of;
use leasehold_protocol::watch::{
    Cursor, WatchEndReason, WatchEvent, WatchEvents, WatchFrom, WatchRequest, WatchState,
};
use leasehold_sim_env::rt::SimRng;

use crate::coverage::Seen;
use crate::node::CLUSTER;
use crate::params::Params;
use crate::witness::Witness;

/// What a watcher does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for more.
    On,
    /// Send the request again.
    Again,
    /// Perhaps move to another node: this one does not know whether it is up to date.
    Doubt,
    /// Move to another node: this one refuses the watch now.
    Elsewhere,
}

/// See the module documentation.
pub(crate) struct Feed {
    name: String,
    prefix: bool,
    key: Vec<u8>,
    pub(crate) shard: ShardId,
    from: RefCell<WatchFrom>,
    /// Events of a revision that continues in the next frame.
    partial: RefCell<Vec<WatchEvent>>,
    lives: RefCell<Vec<Watched>>,
    position: Cell<Option<Revision>>,
    /// Whether nothing has arrived since the last request.
    fresh: Cell<bool>,
    witness: Rc<Witness>,
}

impl Feed {
    /// Draws a watch for a client: over one key, some keys, or all.
    pub(crate) fn draw(
        rng: &SimRng,
        params: &Params,
        witness: &Rc<Witness>,
        client: u64,
    ) -> Rc<Self> {
        let any_key = format!("key/{}", rng.below(params.keys));
        let (prefix, key) = match rng.below(10) {
            0..3 => (true, String::new()),
            3..5 => (true, "key/".to_owned()),
            5 => (true, "m/".to_owned()),
            6 => (true, any_key),
            7..9 => (false, any_key),
            _ => (false, ["m/doc", "m/pool", "m/{all}/b"][rng.below(3) as usize].to_owned()),
        };
        let shard = if prefix {
            ShardId(rng.below(u64::from(params.shards)) as u32)
        } else {
            shard_of(key.as_bytes(), params.shards)
        };
        let feed = Self {
            name: format!("client {client}'s watch of {key:?}{}", if prefix { "…" } else { "" }),
            prefix,
            key: key.into_bytes(),
            shard,
            from: RefCell::new(WatchFrom::Now),
            partial: RefCell::default(),
            lives: RefCell::default(),
            position: Cell::new(None),
            fresh: Cell::new(true),
            witness: witness.clone(),
        };
        feed.begin_anew(rng);
        Rc::new(feed)
    }

    /// Begins another life: from the present, with the state, or from a position of an earlier
    /// life.
    pub(crate) fn begin_anew(&self, rng: &SimRng) {
        let mut after = BTreeMap::new();
        let from = match rng.below(3) {
            0 => WatchFrom::Now,
            1 => WatchFrom::State,
            _ => match self.former_position(rng) {
                Some(position) => {
                    after.insert(self.shard, position);
                    self.after(position)
                }
                None => WatchFrom::State,
            },
        };
        self.position.set(after.get(&self.shard).copied());
        self.from.replace(from);
        self.lives.borrow_mut().push(Watched {
            name: self.name.clone(),
            prefix: self.prefix,
            key: self.key.clone(),
            after,
            items: vec![],
        });
    }

    /// Returns a position of an earlier life.
    fn former_position(&self, rng: &SimRng) -> Option<Revision> {
        let lives = self.lives.borrow();
        let told = lives.iter().flat_map(|life| &life.items).filter_map(|item| match item {
            WatchItem::Progress { revision, .. } => Some(*revision),
            _ => None,
        });
        let told: Vec<_> = told.collect();
        (!told.is_empty()).then(|| told[rng.below(told.len() as u64) as usize])
    }

    fn after(&self, position: Revision) -> WatchFrom {
        WatchFrom::Cursor { cursor: self.cursor(position) }
    }

    fn cursor(&self, position: Revision) -> Vec<u8> {
        Cursor::of(CLUSTER, self.shard, position).encode()
    }

    /// Describes the watch and its position, for messages.
    pub(crate) fn at(&self) -> String {
        let (shard, position) = (self.shard, self.position.get());
        format!("{} in shard {shard}, at {position:?}", self.name)
    }

    /// Whether everything up to this revision was received.
    pub(crate) fn reached(&self, revision: u64) -> bool {
        self.position.get().is_some_and(|position| position.0 >= revision)
    }

    /// Returns what was received, one record per life.
    pub(crate) fn lives(&self) -> Vec<Watched> {
        self.lives.borrow().clone()
    }

    /// Returns the next request.
    pub(crate) fn ask(&self) -> WatchRequest {
        self.partial.borrow_mut().clear();
        self.fresh.set(true);
        WatchRequest {
            shard: self.shard,
            prefix: self.prefix,
            key: self.key.clone(),
            from: self.from.borrow().clone(),
        }
    }

    /// Processes an answer.
    pub(crate) fn take(&self, reply: Reply) -> Step {
        let first = self.fresh.replace(false);
        match reply {
            Reply::WatchEvents(told) => self.take_events(told, first),
            Reply::WatchState(told) => self.take_state(told, first),
            Reply::WatchNotice(notice) => {
                self.item(if notice.quorum { WatchItem::Quorum } else { WatchItem::NoQuorum });
                if notice.quorum { Step::On } else { Step::Doubt }
            }
            Reply::WatchEnd(end) => {
                match end.reason {
                    WatchEndReason::Continue => self.witness.saw(Seen::WatchContinued),
                    WatchEndReason::Cancelled => self.witness.saw(Seen::WatchCancelled),
                    WatchEndReason::TooSlow => {}
                }
                Step::Again
            }
            Reply::Error(error) => {
                self.refused(error.code);
                Step::Elsewhere
            }
            other => panic!("{}: told {other:?}", self.at()),
        }
    }

    /// Reports a definite refusal. Every position was given by a node that had applied it, so no
    /// node may refuse it for good.
    fn refused(&self, code: ErrorCode) {
        if code.class() == ErrorClass::NotApplied {
            let asked = self.from.borrow();
            self.witness.broken("G6", &format!("{}: {asked:?} was refused: {code:?}", self.at()));
        }
    }

    fn take_events(&self, told: WatchEvents, first: bool) -> Step {
        if first && matches!(*self.from.borrow(), WatchFrom::Cursor { .. }) {
            self.witness.saw(Seen::WatchResumed);
        }
        if told.more {
            self.witness.saw(Seen::WatchSplit);
        }
        let mut events = self.partial.take();
        events.extend(told.events);
        // Events above the revision of this frame must belong to the revision that continues in the
        // next frame.
        let whole = events.partition_point(|event| event.revision <= told.revision);
        let rest = events.split_off(whole);
        if !told.more && !rest.is_empty() {
            let what = format!("{}: events above {:?}: {rest:?}", self.at(), told.revision);
            self.witness.broken("G6", &what);
        }
        self.partial.replace(rest);
        for events in events.chunk_by(|a, b| a.revision == b.revision) {
            let (shard, revision) = (told.shard, events[0].revision);
            self.item(WatchItem::Change { shard, revision, events: events.to_vec() });
        }
        self.item(WatchItem::Progress { shard: told.shard, revision: told.revision });
        self.position.set(Some(told.revision));
        self.from.replace(self.after(told.revision));
        Step::On
    }

    fn take_state(&self, told: WatchState, first: bool) -> Step {
        let from = self.from.borrow().clone();
        if first && told.first {
            match from {
                WatchFrom::Cursor { .. } => self.witness.saw(Seen::WatchGap),
                WatchFrom::Page { .. } => self.witness.saw(Seen::WatchStateAnew),
                WatchFrom::Now | WatchFrom::State => {}
            }
        }
        let (revision, shard, last) = (told.revision, told.shard, !told.more);
        let next = if last {
            self.after(revision)
        } else {
            let after = told.keys.last().expect("a page before others has keys").key.clone();
            self.witness.saw(Seen::WatchPaged);
            WatchFrom::Page { cursor: self.cursor(revision), after: after.into_bytes() }
        };
        self.position.set(last.then_some(revision));
        self.from.replace(next);
        self.item(WatchItem::State { shard, revision, keys: told.keys, first: told.first, last });
        Step::On
    }

    fn item(&self, item: WatchItem) {
        let mut lives = self.lives.borrow_mut();
        lives.last_mut().expect("it lives").items.push(item);
    }
}
