//! The same contenders on a fake node with planted faults, which Porcupine must find.

use std::sync::Arc;

use leasehold_fake::{Faults, TestServer};
use leasehold_harness::bare::until_within;

use super::contenders::{Contenders, Records};
use super::porcupine::{self, Verdict};
use crate::languages::driver::{Language, REPLY_LIMIT};

/// A fault shows only if another call sees it in time, so a history may miss it.
const ATTEMPTS: usize = 20;

/// Lets two programs compete, and returns Porcupine's verdict.
fn contend(faults: Faults) -> Verdict {
    let (node, records) = (TestServer::with_faults(faults), Arc::new(Records::new()));
    let start = |language| Contenders::start(language, &node.endpoint(), &records);
    let mut programs = [Language::Rust; 2].map(start).map(|it| it.expect("Rust is installed"));
    let is_done = || programs.iter().all(|it| it.grants() >= 300);
    until_within(REPLY_LIMIT, "both programs get locks", is_done);
    programs.iter_mut().for_each(Contenders::kill);
    let verdict = records.journal.judge(&[Language::Rust]);
    assert_eq!(records.journal.picture().exists(), verdict == Verdict::Rejected);
    verdict
}

#[test]
#[ignore = "external"]
fn porcupine_rejects_forgotten_grants_and_early_expiries() {
    if !porcupine::installed() {
        return;
    }
    assert_ne!(contend(Faults::default()), Verdict::Rejected);
    for faults in [
        Faults { forget_every: 20, ..Faults::default() },
        // Clients renew after a third of the TTL.
        Faults { ttl_percent: Some(20), ..Faults::default() },
    ] {
        let is_found = (0..ATTEMPTS).any(|_| contend(faults) == Verdict::Rejected);
        assert!(is_found, "{faults:?}");
    }
}
