//! One release that lets in as many waiters as the state has room for.

use std::collections::BTreeMap;

use leasehold_core::GRANTS_MAX;
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::process;
use leasehold_harness::wire::{Wire, refusal};
use leasehold_protocol::command::Want;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::limits::WANTS_MAX;
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::reply::{OutcomeReply, Reply};

use crate::memory::rig::{Rig, TTL_MS, Witness};
use leasehold_harness::bare;

/// The key that the writer holds; the first of those that each reader wants.
const KEY: &str = "0";

/// Queues a new session for as many shared holds as one acquire may ask for. Returns the refusal, if any.
fn queue_reader(wire: &mut Wire) -> Option<ErrorCode> {
    let (secret, open) = bare::open(TTL_MS);
    let opened = wire.call(&open, bare::LIMIT).expect("an answer");
    refusal(&opened).or_else(|| {
        let wants: Vec<Want> = (0..WANTS_MAX).map(|key| bare::shared(&key.to_string())).collect();
        let acquire = bare::opened(&opened, secret).acquire_all(1, &wants, (TTL_MS, 0));
        refusal(&wire.call(&acquire, bare::LIMIT).expect("an answer"))
    })
}

fn next_grant(wire: &mut Wire) -> Grant {
    match wire.recv(Deadline::after(PATIENCE)).expect("connected") {
        Some((_, Reply::Outcome(OutcomeReply { outcome: Outcome::Granted(grant), .. }))) => grant,
        other => panic!("not granted: {other:?}"),
    }
}

#[test]
fn a_state_full_of_waiters_is_granted_in_limited_steps() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(bare::calm()) else { return };
    let mut witness = Witness::new(&rig);
    let mut wire = rig.connect(rig.leader());
    let writer = bare::open_lease(&mut wire, TTL_MS);
    let token = bare::grant(&mut wire, &writer, 1, KEY).token;
    let refused = (0..).find_map(|queued| Some((queued, queue_reader(&mut wire)?)));
    let Some((readers, ErrorCode::BUSY)) = refused else { panic!("{refused:?}") };

    let term = rig.cluster.newest_term();
    bare::outcome(&mut rig.connect(rig.leader()), &writer.release(3, KEY, token));
    witness.check(&rig);
    let mut holds_by_revision = BTreeMap::new();
    for _ in 0..readers {
        *holds_by_revision.entry(next_grant(&mut wire).revision).or_insert(0) += WANTS_MAX;
    }
    println!("{readers} readers of {WANTS_MAX} keys in {} steps", holds_by_revision.len());
    assert_eq!(holds_by_revision.values().max(), Some(&GRANTS_MAX));
    assert!(holds_by_revision.len() > 1, "INVALID: one step was enough");
    assert_eq!(rig.cluster.newest_term(), term, "the hand-over caused an election");
    rig.check_nodes("a long hand-over");

    rig.restart();
    assert_eq!(bare::key(&mut rig.connect(rig.leader()), KEY).holders_total, readers);
    witness.check(&rig);
}
