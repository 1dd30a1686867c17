//! Searches all orders of faults and of the steps by which nodes start. `identity::decide` and `Heritage`
//! are those of production; Raft is one fact: a cluster works while a majority of its voters runs.
//!
//! No order may give two clusters, a lower token, too short a quarantine or an older policy. From every
//! state, an operator who takes only the steps that the nodes name must get a working cluster.

mod faults;
mod operator;
mod world;

use std::collections::{BTreeSet, VecDeque};

use faults::Fault::{
    self, Add, Deaf, Die, FillKeepDir, LoseKeepDir, PowerCut, RaiseTtl, Reboot, Remove, Replace,
    Restore, Revoke, Unmount,
};
use world::{Rules, World};

/// Births that are begun in one order. Founders that never hear each other in time could go on for ever.
const BIRTHS_MAX: u8 = 3;

/// Returns the number of states with up to `depth` faults, or the shortest way to a violation.
fn search(first: World, faults: &[Fault], depth: u8) -> Result<usize, String> {
    let (mut seen, mut healable) = (BTreeSet::new(), BTreeSet::new());
    let mut queue = VecDeque::from([(first, 0, String::new())]);
    while let Some((world, used, path)) = queue.pop_front() {
        if let Some(what) = world.violation.clone().or_else(|| world.stuck(&mut healable)) {
            return Err(format!("{what}:{path}"));
        }
        let steps = world.steps().into_iter().map(|step| (step, used));
        let faults = faults.iter().filter(|_| used < depth).flat_map(|fault| world.suffer(*fault));
        for ((name, mut next), used) in steps.chain(faults.map(|step| (step, used + 1))) {
            next.judge();
            if next.births <= BIRTHS_MAX && seen.insert((next.fingerprint(), used)) {
                queue.push_back((next, used, format!("{path}\n  {name}")));
            }
        }
    }
    Ok(seen.len())
}

/// Each row has the members, the spare machines, the faults, and how many of them happen in the long form.
fn search_all(is_ephemeral: bool) {
    let all = [
        Reboot,
        PowerCut,
        Die,
        Deaf,
        Unmount,
        LoseKeepDir,
        FillKeepDir,
        RaiseTtl,
        Revoke,
        Restore,
        Add,
        Remove,
        Replace,
    ];
    let rows: [(u64, u64, &[Fault], u8); 6] = [
        (3, 1, &all, 2),
        (1, 2, &[Add, Reboot, PowerCut], 4),
        (3, 0, &[Reboot, PowerCut, Die, Deaf, Unmount], 3),
        (3, 0, &[PowerCut, Die, LoseKeepDir, FillKeepDir, RaiseTtl, Revoke, Restore], 3),
        (3, 2, &[Replace, Remove, Reboot, PowerCut], 3),
        (5, 0, &[PowerCut, Die], 2),
    ];
    let shorter = u8::from(std::env::var_os("LEASEHOLD_LONG").is_none());
    let mut is_sound = true;
    for (members, spares, faults, depth) in rows {
        let (first, depth) =
            (World::new(Rules::Production, is_ephemeral, members, spares), depth - shorter);
        let outcome = search(first, faults, depth).map(|states| format!("{states} states"));
        is_sound &= outcome.is_ok();
        let (Ok(text) | Err(text)) = outcome;
        println!("{members} members, ephemeral {is_ephemeral}, {depth} of {faults:?}: {text}");
    }
    assert!(is_sound);
}

#[test]
#[ignore = "compute"]
fn compute_all_orders_with_data_that_vanishes() {
    search_all(true);
}

#[test]
#[ignore = "compute"]
fn compute_all_orders_with_disks_that_may_return() {
    search_all(false);
}

#[test]
fn the_search_refutes_the_rules_of_0_6_0() {
    for (rules, members, faults, depth, finding) in [
        (Rules::PeersFound, 1, &[Add, Reboot][..], 3, "two clusters"),
        (Rules::AllMustMeet, 3, &[PowerCut, Die], 2, "no way out"),
        (Rules::Undated, 1, &[PowerCut, Restore], 3, "a lower token"),
    ] {
        let found = search(World::new(rules, true, members, 2), faults, depth).expect_err(finding);
        assert!(found.starts_with(finding), "{found}");
        println!("{rules:?} gives {found}");
    }
}

#[test]
fn any_majority_resumes_by_itself_and_tokens_stay_below_2_to_the_53() {
    let mut world = World::new(Rules::Production, true, 3, 0);
    for dead in (0..3).cycle().take(1_000) {
        world = world.suffer(PowerCut).remove(0).1;
        world.clusters.clear();
        for is_up in [false, true] {
            world.machines[dead].is_up = is_up;
            world.settle();
            assert!(world.working().is_some() && world.violation.is_none(), "{world:?}");
        }
    }
    assert!(world.owed.token < 1 << 53);
}
