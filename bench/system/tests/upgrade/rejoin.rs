//! A cluster with `rejoin` and `keep-dir` is upgraded and rolled back, while nodes lose their data.

use leasehold_check::history::FaultKind;
use leasehold_harness::bare::{calm, until};
use leasehold_harness::cluster::PATIENCE;
use leasehold_protocol::member::SEATS;

use crate::holds::LongHolds;
use crate::load::Load;
use crate::rig::Rig;
use crate::version::Version;

/// Empties a node while `leader` leads. It must come back with this version, and its seat's next id.
fn rejoin(rig: &mut Rig, seat: u64, version: Version, leader: u64) {
    let old = rig.voters(version).into_iter().find(|id| id % SEATS == seat).expect("a voter");
    rig.make_leader(leader);
    rig.recorder.fault(FaultKind::Replaced, old);
    rig.restart_empty(seat, version);
    rig.cluster.wait_ready(PATIENCE).expect("it rejoins");
    until("it votes", || rig.voters(version).contains(&(old + SEATS)));
    assert!(rig.cluster.data_dir(seat).with_extension("keep").join("heritage").exists());
}

#[test]
fn emptied_nodes_of_both_versions_rejoin_during_an_upgrade_and_a_rollback() {
    let spec = calm().flag("rejoin", true).flag("keep-dir", "{data-dir}.keep");
    let mut rig = Rig::start(Version::Old, spec);
    let mut holds = LongHolds::take(&mut rig);
    let load = Load::start(&mut rig);
    let mut passed = |step: &str| {
        load.assert_progress();
        holds.assert_unchanged();
        println!("passed: {step}");
    };

    for (from, to) in [(Version::Old, Version::New), (Version::New, Version::Old)] {
        // As a pod does, it changes its version and loses its data at once.
        rejoin(&mut rig, 1, to, 2);
        passed(&format!("{to:?} rejoins two {from:?} nodes"));
        rig.replace(2, to);
        rejoin(&mut rig, 3, from, 1);
        passed(&format!("{from:?} rejoins two {to:?} nodes"));
        rig.replace(3, to);
        passed(&format!("{to:?} starts with the data of a rejoined {from:?} node"));
    }
    assert_eq!(rig.voters(Version::Old), [2, 2001, 2003]);

    holds.pass_on();
    load.await_enough();
    println!("{}", load.judge(&rig, vec![(FaultKind::Replaced, 4)]));
    rig.assert_no_panic();
}
