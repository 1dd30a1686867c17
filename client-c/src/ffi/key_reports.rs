//! Keys in the structs of the header. A listing adds each key as it arrives, while that is still in the cache.

use std::ffi::c_char;
use std::ptr;

use leasehold::keys::{KeyState, WaiterDetails};
use leasehold::lock::Mode;

use super::error;
use super::structs::{ClaimReport, KeyReport};

/// The arrays move while they grow, so all pointers are null until `link`.
#[derive(Default)]
pub(crate) struct KeyReports {
    pub(crate) keys: Vec<KeyReport>,
    /// Each key's holders, then its waiters.
    pub(crate) claims: Vec<ClaimReport>,
    /// The label and the value of each of a key's claims, then the key. A byte 0 follows each text.
    pub(crate) texts: Vec<u8>,
}

/// Returns the address of an array for C, where an empty one is NULL.
pub(crate) const fn first<T>(items: &[T]) -> *const T {
    if items.is_empty() { ptr::null() } else { items.as_ptr() }
}

impl KeyReports {
    /// Adds a key. `details` has the values of its waiters, if they were read.
    pub(crate) fn add(&mut self, read: &KeyState, details: &[Option<WaiterDetails>]) {
        let info = &read.info;
        for holder in &info.holders {
            let claim = self.add_claim(&holder.label, &holder.value, holder.mode);
            claim.token = holder.token.0;
            claim.since_unix_ms = holder.since_ms as i64;
            claim.remaining_ms = holder.remaining_ms.map_or(-1, i64::from);
        }
        for (index, waiter) in info.waiters.iter().enumerate() {
            let details = details.get(index).and_then(Option::as_ref);
            let value = details.map_or(&[][..], |details| &details.value);
            self.add_claim(&waiter.label, value, waiter.mode);
        }
        self.add_text(info.key.as_bytes());
        self.keys.push(KeyReport {
            key: ptr::null(),
            key_len: info.key.len(),
            holders: ptr::null(),
            holders_len: info.holders.len(),
            waiters: ptr::null(),
            waiters_len: info.waiters.len(),
            holders_total: info.holders_total,
            waiters_total: info.waiters_total,
            limit: info.limit,
            delays: info.delays_total,
            age_ms: if read.stale { read.age.map_or(-1, |age| age.as_millis() as i64) } else { 0 },
            last_token: info.last_end.as_ref().map_or(0, |end| end.token.0),
            last_code: info.last_end.as_ref().map_or(0, |end| error::of_end(&end.reason).into()),
            shard: read.shard.0,
        });
    }

    fn add_claim(&mut self, label: &str, value: &[u8], mode: Mode) -> &mut ClaimReport {
        self.add_text(label.as_bytes());
        self.add_text(value);
        self.claims.push_mut(ClaimReport {
            token: 0,
            label: ptr::null(),
            label_len: label.len(),
            value: ptr::null(),
            value_len: value.len(),
            since_unix_ms: 0,
            remaining_ms: -1,
            shared: (mode == Mode::SHARED).into(),
            permits: mode.permit_count().unwrap_or(0),
            reserved: [0; 2],
        })
    }

    fn add_text(&mut self, text: &[u8]) {
        self.texts.extend_from_slice(text);
        self.texts.push(0);
    }

    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        let (len, (_zero, texts)) = (self.keys.last()?.key_len, self.texts.split_last()?);
        Some(&texts[texts.len() - len..])
    }

    /// Sets all pointers. Nothing may be added afterwards.
    pub(crate) fn link(&mut self) {
        let mut texts = self.texts.as_slice();
        let mut next_text = |len: usize| -> *const c_char {
            texts.split_off(..=len).expect("each text was added").as_ptr().cast()
        };
        let mut claims = self.claims.as_mut_slice();
        for key in &mut self.keys {
            let own = claims.split_off_mut(..key.holders_len + key.waiters_len);
            let own = own.expect("each claim was added");
            for claim in &mut *own {
                claim.label = next_text(claim.label_len);
                claim.value = next_text(claim.value_len);
            }
            let (holders, waiters) = own.split_at(key.holders_len);
            key.holders = first(holders);
            key.waiters = first(waiters);
            key.key = next_text(key.key_len);
        }
        assert!(texts.is_empty() && claims.is_empty(), "everything belongs to a key");
    }
}

// SAFETY: its pointers are null, or lead into its own heap memory.
unsafe impl Send for KeyReports {}
