//! An answer in the structs of the header.

use std::ptr;

use super::key_reports::{KeyReports, first};
use super::structs::{AnswerReport, GrantReport, KeyReport};

/// What a request has read. Each fills only its own fields.
#[derive(Default)]
pub(crate) struct Facts {
    pub(crate) keys: KeyReports,
    pub(crate) more: bool,
    /// The requests ahead in the queue, and all of them.
    pub(crate) position: (u32, u32),
    pub(crate) grant: Option<Box<GrantReport>>,
}

/// An answer as C sees it, with everything that it points to. None of that moves with this value.
pub(crate) struct Layout {
    report: AnswerReport,
    facts: Facts,
    locks: Vec<u64>,
}

// SAFETY: the pointers in the report lead only into the heap memory of the other fields, which never changes.
unsafe impl Send for Layout {}

impl Layout {
    /// `locks` are the ids of the handles that the request has made.
    pub(crate) fn new(mut facts: Facts, locks: Vec<u64>) -> Self {
        facts.keys.link();
        let Facts { more, position: (ahead, waiters), ref grant, .. } = facts;
        let KeyReports { keys, claims, texts } = &facts.keys;
        let report = AnswerReport {
            keys: first(keys),
            keys_len: keys.len(),
            key_size: size_of::<KeyReport>(),
            claims: first(claims),
            claims_len: claims.len(),
            texts: first(texts).cast(),
            texts_len: texts.len(),
            locks: first(&locks),
            locks_len: locks.len(),
            grant: grant.as_deref().map_or(ptr::null(), ptr::from_ref),
            more: more.into(),
            ahead,
            waiters,
            reserved: 0,
        };
        Self { report, facts, locks }
    }

    pub(crate) const fn report(&self) -> &AnswerReport {
        &self.report
    }

    pub(crate) fn keys(&self) -> &[KeyReport] {
        &self.facts.keys.keys
    }

    pub(crate) fn locks(&self) -> &[u64] {
        &self.locks
    }
}
