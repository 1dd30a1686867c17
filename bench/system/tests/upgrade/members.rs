//! Nodes are added, replaced and removed under load, while the members differ in version.

use leasehold_check::history::FaultKind;
use leasehold_harness::bare::calm;

use crate::holds::LongHolds;
use crate::load::Load;
use crate::rig::{ATTEMPTS, Rig};
use crate::version::Version;

/// The only founder of its version, so each of its majorities has both versions.
const LEADER: u64 = 2;

#[test]
fn an_old_leader_changes_the_members() {
    change_members(Version::Old, Version::New);
}

#[test]
fn a_new_leader_changes_the_members() {
    change_members(Version::New, Version::Old);
}

fn change_members(leader: Version, others: Version) {
    let mut rig = Rig::start(others, calm());
    rig.replace(LEADER, leader);
    let mut holds = LongHolds::take(&mut rig);
    let load = Load::start(&mut rig);
    let mut passed = |step: &str| {
        load.assert_progress();
        holds.assert_unchanged();
        println!("passed: {step}, led by {leader:?}");
    };

    rig.repeat(ATTEMPTS, "a series of changes under one leader", |rig| {
        let term = rig.make_leader(LEADER);
        let mut fourth = rig.start_joining(others);
        rig.change_members(others, None, Some(fourth));
        passed(&format!("addition of {others:?}"));
        for version in [leader, others] {
            let next = rig.start_joining(version);
            rig.change_members(version, Some(fourth), Some(next));
            passed(&format!("replacement with {version:?}"));
            fourth = next;
        }
        rig.change_members(others, Some(fourth), None);
        passed(&format!("removal of {others:?}"));
        rig.leadership() == (LEADER, term)
    });

    // The leader hands over halfway, so one version finishes what the other has begun.
    let next = rig.start_joining(others);
    rig.make_leader(LEADER);
    rig.change_members(leader, Some(LEADER), Some(next));
    passed("replacement of the leader");

    holds.pass_on();
    load.await_enough();
    println!("{}", load.judge(&rig, vec![(FaultKind::Replaced, 3)]));
    rig.assert_no_panic();
}
