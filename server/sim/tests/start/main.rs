//! Searches all orders of faults and of the steps by which nodes start. The functions of `identity` are
//! those of production; Raft is one fact: a cluster works while a majority of its voters runs.
//!
//! No order may give two clusters, a lower token, too short a quarantine or an older policy. From every
//! state, each step that the nodes advise must be just as safe, and lead to a working cluster. The installer
//! may run again in every state.

mod copies;
mod faults;
mod machine;
mod node;
mod operator;
mod restore;
mod world;

use std::collections::{BTreeSet, VecDeque};

use faults::Fault::{
    self, Add, Bootstrap, CallOffRecovery, Deaf, Die, FillKeepDir, ForgetRecovery, LoseKeepDir,
    Mute, OldDirectory, OldImage, PowerCut, RaiseTtl, Reboot, Remove, Replace, Restore,
    RestoreOnNewMachines, Revoke, SetJoin, SetKeepDir, SetRejoin, TakeImage, Unmount,
    UnopenedImage,
};
use leasehold_protocol::ids::ClusterId;
use world::{Rules, Storage, World};

/// Records that are written in one order. Founders that never hear each other in time could go on for ever.
const BOOTSTRAPS_MAX: u8 = 3;

/// One search.
struct Row {
    members: u64,
    spares: u64,
    faults: &'static [Fault],
    /// The number of faults in one order. `LEASEHOLD_LONG` adds one.
    depth: u8,
}

const WITH_KEEP_DIR: &[Row] = &[
    Row {
        members: 3,
        spares: 1,
        depth: 1,
        faults: &[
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
            RestoreOnNewMachines,
            Add,
            Remove,
            Replace,
        ],
    },
    Row { members: 1, spares: 2, depth: 3, faults: &[Add, Reboot, PowerCut] },
    Row { members: 3, spares: 0, depth: 2, faults: &[Reboot, PowerCut, Die, Deaf, Unmount] },
    Row {
        members: 3,
        spares: 0,
        depth: 2,
        faults: &[
            PowerCut,
            Die,
            LoseKeepDir,
            FillKeepDir,
            RaiseTtl,
            Revoke,
            Restore,
            RestoreOnNewMachines,
        ],
    },
    Row { members: 3, spares: 2, depth: 2, faults: &[Replace, Remove, Reboot, PowerCut] },
    Row {
        members: 3,
        spares: 0,
        depth: 2,
        faults: &[CallOffRecovery, ForgetRecovery, PowerCut, Die],
    },
    Row { members: 3, spares: 0, depth: 3, faults: &[Unmount, Reboot, Bootstrap] },
    Row { members: 3, spares: 0, depth: 2, faults: &[Mute, PowerCut] },
    Row { members: 3, spares: 0, depth: 3, faults: &[OldDirectory, Revoke, PowerCut] },
    Row { members: 5, spares: 0, depth: 1, faults: &[PowerCut, Die] },
];

const WITHOUT_KEEP_DIR: &[Row] = &[
    Row { members: 3, spares: 0, depth: 4, faults: &[SetJoin, Revoke, Reboot] },
    Row { members: 3, spares: 0, depth: 3, faults: &[Revoke, Die, Reboot, SetRejoin] },
    Row { members: 3, spares: 0, depth: 3, faults: &[Unmount, Bootstrap, Die] },
    Row { members: 3, spares: 0, depth: 3, faults: &[SetKeepDir, Restore, PowerCut] },
    Row { members: 3, spares: 0, depth: 3, faults: &[SetKeepDir, Reboot, Die] },
    Row { members: 3, spares: 0, depth: 3, faults: &[Revoke, Restore, PowerCut] },
    Row { members: 3, spares: 0, depth: 2, faults: &[ForgetRecovery, Mute, Reboot, PowerCut] },
];

/// Only the clock protects the tokens of an old image, so these begin with tokens that follow it.
const OLD_COPIES: &[Row] = &[
    Row {
        members: 3,
        spares: 0,
        depth: 3,
        faults: &[TakeImage, OldImage, UnopenedImage, OldDirectory, PowerCut, Revoke],
    },
    Row {
        members: 1,
        spares: 0,
        depth: 4,
        faults: &[TakeImage, OldImage, UnopenedImage, OldDirectory, PowerCut, Revoke, Restore],
    },
];

/// Returns the number of states with up to `depth` faults, or the shortest way to a violation.
fn search(first: World, faults: &[Fault], depth: u8) -> Result<usize, String> {
    let mut seen = BTreeSet::new();
    let mut sound = BTreeSet::new();
    let mut queue = VecDeque::from([(first, depth, String::new())]);
    while let Some((world, faults_left, path)) = queue.pop_front() {
        if let Some(what) = world.violation {
            return Err(format!("{what}:{path}"));
        }
        let judged = world.judge_advice(&mut sound);
        judged.map_err(|finding| format!("{}:{path}{}", finding.what, finding.path))?;

        let mut steps: Vec<_> = world.steps().into_iter().map(|step| (step, faults_left)).collect();
        if faults_left > 0 {
            let strikes = faults.iter().flat_map(|fault| world.suffer(*fault));
            steps.extend(strikes.map(|step| (step, faults_left - 1)));
        }
        steps.retain(|(step, _)| step.world.bootstraps <= BOOTSTRAPS_MAX);
        for (step, faults_left) in steps {
            let is_new = seen.insert((step.world.fingerprint(), faults_left));
            if is_new {
                queue.push_back((step.world, faults_left, format!("{path}\n  {}", step.name)));
            }
        }
    }
    Ok(seen.len())
}

fn search_all(storage: Storage, rows: &[Row]) {
    let extra_depth = u8::from(std::env::var_os("LEASEHOLD_LONG").is_some());
    let mut is_sound = true;
    for &Row { members, spares, faults, depth } in rows {
        let depth = depth + extra_depth;
        let outcome =
            search(World::new(Rules::Production, storage, members, spares), faults, depth);
        is_sound &= outcome.is_ok();
        let text = outcome.map_or_else(|finding| finding, |states| format!("{states} states"));
        println!("{members} members, {storage:?}, {depth} of {faults:?}: {text}");
    }
    assert!(is_sound);
}

#[test]
#[ignore = "compute"]
fn compute_all_orders_with_data_that_vanishes() {
    search_all(Storage::Ephemeral, WITH_KEEP_DIR);
}

#[test]
#[ignore = "compute"]
fn compute_all_orders_with_disks_that_may_return() {
    search_all(Storage::Kept, WITH_KEEP_DIR);
}

#[test]
#[ignore = "compute"]
fn compute_all_orders_after_a_plain_init() {
    search_all(Storage::Plain, WITHOUT_KEEP_DIR);
    search_all(Storage::PlainAhead, WITHOUT_KEEP_DIR);
}

#[test]
#[ignore = "compute"]
fn compute_all_orders_with_old_copies() {
    search_all(Storage::Plain, OLD_COPIES);
}

#[test]
fn the_search_refutes_rules_that_trust_an_old_copy_or_an_installer() {
    for (rules, faults, finding) in [
        (Rules::NoRaise, &[TakeImage, OldImage][..], "a lower token"),
        (Rules::NoRaise, &[UnopenedImage], "a lower token"),
        (Rules::Unnamed, &[PowerCut], "too short a quarantine"),
        (Rules::AnyCopy, &[OldDirectory, PowerCut], "too short a quarantine"),
    ] {
        let search = |rules| search(World::new(rules, Storage::Plain, 1, 0), faults, 2);
        let found = search(rules).expect_err(finding);
        assert!(found.starts_with(finding), "{found}");
        search(Rules::Production).expect("it is safe");
    }
}

#[test]
fn the_search_refutes_the_rules_of_0_6_0() {
    for (rules, members, faults, depth, finding) in [
        (Rules::PeersDecide, 1, &[Add, Reboot][..], 3, "two clusters"),
        (Rules::AllMustMeet, 3, &[PowerCut, Die], 2, "no way out"),
        (Rules::Undated, 1, &[PowerCut, RestoreOnNewMachines], 3, "a lower token"),
    ] {
        let first = World::new(rules, Storage::Ephemeral, members, 2);
        let found = search(first, faults, depth).expect_err(finding);
        assert!(found.starts_with(finding), "{found}");
    }
}

#[test]
fn a_later_cluster_replaces_a_node_only_if_it_has_the_same_machines() {
    for storage in [Storage::Ephemeral, Storage::Kept] {
        for (voters, address, is_successor) in [(3, "", true), (3, "other", false), (1, "", false)]
        {
            let mut world = World::new(Rules::Production, storage, 3, 0);
            world.clusters[0].has_leader = false;
            world.machines[1].is_up = false;
            world.reboot(0);
            let later = &mut world.machines[0].own.heritage;
            later.cluster = ClusterId([7; 16]);
            later.token_base += 1;
            let roster = later.roster.as_mut().expect("it has keep-dir");
            roster.voters.truncate(voters);
            roster.voters[1..].iter_mut().for_each(|voter| voter.1 = address.to_owned());
            let withdraws = world.act(2, None).is_ok();
            assert_eq!(withdraws, is_successor, "{storage:?}, {voters} voters at {address:?}");
        }
    }
}

#[test]
fn any_majority_resumes_by_itself_and_tokens_stay_below_2_to_the_53() {
    let mut world = World::new(Rules::Production, Storage::Ephemeral, 3, 0);
    for dead in (0..3).cycle().take(1_000) {
        world = world.suffer(PowerCut).remove(0).world;
        world.clusters.clear();
        for is_up in [false, true] {
            world.machines[dead].is_up = is_up;
            world.settle();
            assert!(world.granting().is_some() && world.violation.is_none(), "{world:?}");
        }
    }
    assert!(world.owed.token < 1 << 53);
}
