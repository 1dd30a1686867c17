//! Three nodes are upgraded from the last release to today's build, one at a time, and rolled back,
//! while clients of both versions use them. No lock may be lost and no request may fail.
//!
//! Run it with `make upgrade`, which builds the release with `build-release.sh`.

mod commands;
mod group;
mod guard;
mod holds;
mod level;
mod listing;
mod load;
mod members;
mod messages;
mod policy;
mod rejoin;
mod rig;
mod rules;
mod secrets;
mod standbys;
mod version;

use group::Group;
use holds::LongHolds;
use leasehold_check::history::FaultKind;
use leasehold_harness::cluster::Spec;
use load::Load;
use rig::Rig;
use version::Version;

/// With any nodes, the key must stay taken for its minimum hold, and then become free.
fn keep_minimum_hold(rig: &mut Rig) {
    let earliest = leasehold_harness::clock::Deadline::after(std::time::Duration::from_secs(3));
    for option in ["--min-hold=3s", "--wait=30s"] {
        let mut command = rig.command_line(Version::New);
        let output = command.args(["lock", "minimum", option, "--", "true"]).output();
        let output = output.expect("it starts");
        assert!(output.status.success(), "{option}: {output:?}");
    }
    assert!(earliest.passed(), "the minimum hold ended early");
}

#[test]
fn nodes_are_upgraded_and_rolled_back_under_load() {
    let mut rig = Rig::start(Version::Old, Spec::with_default_timings());
    let mut holds = LongHolds::take(&mut rig);
    let group = Group::start(&mut rig);
    let load = Load::start(&mut rig);
    let mut passed = |step: &str| {
        load.assert_progress();
        holds.assert_unchanged();
        group.assert_unchanged();
        println!("passed: {step}");
    };

    for (from, to) in [(Version::Old, Version::New), (Version::New, Version::Old)] {
        commands::run_all(&mut rig, to);
        passed(&format!("{to:?} command line, {from:?} nodes"));
        guard::crash_all(&mut rig, from);
        keep_minimum_hold(&mut rig);
        // After a crash the higher id stands first, so node 1 must never have to win an election.
        for node in [2, 1, 3] {
            rig.replace(node, to);
            passed(&format!("node {node} from {from:?} to {to:?}"));

            // Every majority that the only node of its version belongs to has both versions.
            let Some(single) = rig.only_node_of_its_version() else { continue };
            let version = rig.version(single);
            let other = if single == 2 { 3 } else { 2 };
            rig.transfer(other, single);
            keep_minimum_hold(&mut rig);
            commands::assert_all_nodes_report_their_clients(&mut rig);
            passed(&format!("transfer to {version:?}"));
            rig.send_snapshot(single, other);
            passed(&format!("snapshot from {version:?}"));
            rig.elect(single, other);
            passed(&format!("election of {version:?} after kill -9"));
        }
    }

    group.hand_over(&mut rig);
    holds.pass_on();
    let faults = vec![
        (FaultKind::Terminated, 10),
        (FaultKind::LeaderMoved, 4),
        (FaultKind::SnapshotInstalled, 4),
        (FaultKind::LeaderKilled, 4),
    ];
    println!("{}", load.judge(&rig, faults));
    rig.assert_no_panic();
}
