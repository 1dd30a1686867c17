//! Lists the holds of the recorded keys, so that a leader of last month is in this hour's log too.
//!
//! It takes a page at a time, and so blocks no core. Each page names its range of keys, and stands alone.

use std::sync::atomic::{AtomicU64, Ordering};

use leasehold_core::State;
use leasehold_protocol::reply::{Holder, KeyInfo};
use serde::Serialize;

use crate::prefixes::Prefixes;

/// Keys of one step. With four steps a second, a census of three million keys takes less than its hour.
const KEYS_PER_STEP: usize = 256;

static REQUESTS: AtomicU64 = AtomicU64::new(0);

/// Makes all shards begin a census, because the process's log may have been rotated.
pub fn request_census() {
    REQUESTS.fetch_add(1, Ordering::Relaxed);
}

/// All holds of a prefix's keys above `after_key`, up to `last_key`.
#[derive(Serialize)]
pub(super) struct Page {
    prefix: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    after_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_key: Option<String>,
    #[serde(skip)]
    pub(super) holds: Vec<(String, Holder)>,
}

/// See the module.
pub(super) struct Census {
    prefixes: Prefixes,
    /// The place of the next page's prefix. After the last one, no census is under way.
    place: usize,
    after_key: Option<String>,
    requests: u64,
}

impl Census {
    pub(super) const fn new(prefixes: Prefixes) -> Self {
        Self { prefixes, place: 0, after_key: None, requests: 0 }
    }

    pub(super) fn begin(&mut self) {
        (self.place, self.after_key) = (0, None);
    }

    pub(super) fn next_pages(&mut self, state: &State) -> Vec<Page> {
        let requests = REQUESTS.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.requests, requests) != requests {
            self.begin();
        }
        let (mut pages, mut room) = (Vec::new(), KEYS_PER_STEP);
        while let Some(prefix) = self.prefixes.all().get(self.place).filter(|_| room > 0) {
            let after_key = self.after_key.take();
            let after = after_key.as_deref().unwrap_or_default();
            let (keys, has_more) = state.list(prefix.as_bytes(), after.as_bytes(), room);
            room = if has_more { 0 } else { room - keys.len() };
            self.after_key = keys.last().filter(|_| has_more).map(|info| info.key.clone());
            self.place += usize::from(!has_more);
            let holds = keys.into_iter().flat_map(|info| all_holds(state, info)).collect();
            pages.push(Page {
                prefix: prefix.clone(),
                after_key,
                last_key: self.after_key.clone(),
                holds,
            });
        }
        pages
    }
}

fn all_holds(state: &State, info: KeyInfo) -> impl Iterator<Item = (String, Holder)> {
    let KeyInfo { key, mut holders, holders_total, .. } = info;
    while let Some(last) = holders.last().filter(|_| holders.len() < holders_total as usize) {
        holders.extend(state.key_info_after(key.as_bytes(), last.lease).holders);
    }
    holders.into_iter().map(move |holder| (key.clone(), holder))
}
