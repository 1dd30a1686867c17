//! Frozen states for watches that read a state in pages: all pages of one state have the same
//! revision.
//!
//! Everyone who starts to read within a second shares a view if that is new enough, so that many watches that lost their
//! history at once cost only one. If there is no room for another view, they share the newest, however
//! old it is; only if the history does not reach back to it, a new one replaces the oldest. A view is
//! dropped when it has not been read for a while.

use std::collections::VecDeque;
use std::time::Duration;

use leasehold_core::State;
use leasehold_protocol::ids::Revision;

use crate::env::MonoTime;

/// Maximum number of views.
const VIEWS_MAX: usize = 16;
/// How long new readers may share a view.
const FRESH: Duration = Duration::from_secs(1);
/// How long a view is kept without a reader.
const KEPT: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct View {
    state: State,
    made: MonoTime,
    used: MonoTime,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Views {
    views: VecDeque<View>,
    /// Size of all views together, from which on new readers share the newest.
    size_max: usize,
}

impl Views {
    pub(super) const fn new(size_max: usize) -> Self {
        Self { views: VecDeque::new(), size_max }
    }

    /// Returns a view for a new reader, at revision `floor` or above.
    pub(super) fn begin(&mut self, state: &State, floor: Revision, now: MonoTime) -> State {
        let is_full = !self.have_room(state);
        let fits = |view: &&mut View| {
            view.state.revision() >= floor && (is_full || now.since(view.made) < FRESH)
        };
        if let Some(view) = self.views.back_mut().filter(fits) {
            view.used = now;
            return view.state.clone();
        }
        while !self.views.is_empty() && !self.have_room(state) {
            self.views.pop_front();
        }
        self.views.push_back(View { state: state.clone(), made: now, used: now });
        state.clone()
    }

    /// Returns whether another view fits. Views share what did not change between them, but a client
    /// can change everything.
    pub(super) fn have_room(&self, state: &State) -> bool {
        let size: usize = self.views.iter().map(|view| view.state.size()).sum();
        self.views.len() < VIEWS_MAX && size + state.size() <= self.size_max
    }

    /// Returns the view at exactly this revision, if it still exists.
    pub(super) fn at(&mut self, revision: Revision, now: MonoTime) -> Option<State> {
        let view = self.views.iter_mut().find(|view| view.state.revision() == revision)?;
        view.used = now;
        Some(view.state.clone())
    }

    /// Drops the views that are no longer read.
    pub(super) fn sweep(&mut self, now: MonoTime) {
        self.views.retain(|view| now.since(view.used) < KEPT);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.views.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.views.clear();
    }
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::command::Command;
    use leasehold_protocol::ids::{Secret, ShardId, Token};

    use super::*;

    #[test]
    fn readers_share_a_view_when_there_is_no_room_for_another() {
        let mut state = State::new(ShardId(0));
        state.apply(0, &Command::Begin { token_base: Token(1) }, &mut Vec::new());
        let open = |state: &mut State| {
            let open = Command::Open { ttl_ms: 1_000, secret: Secret([1; 16]), label: vec![] };
            state.apply(0, &open, &mut Vec::new());
        };
        open(&mut state);
        let later = |times: u32| MonoTime(0).after(2 * times * FRESH);
        let mut views = Views::new(3 * state.size());
        let first = views.begin(&state, Revision(0), later(0)).revision();
        open(&mut state);
        let second = views.begin(&state, Revision(0), later(1)).revision();
        assert!(first < second, "there is room for both");
        open(&mut state);
        assert_eq!(views.begin(&state, Revision(0), later(2)).revision(), second);
        assert_eq!(views.begin(&state, state.revision(), later(3)).revision(), state.revision());
        assert!(views.at(first, later(3)).is_none());
    }
}
