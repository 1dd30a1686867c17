//! In every state of a disaster, `status` names a step. Following it ends with a healthy cluster. No state, and no
//! part of a step that the operator skips, gives two holders, a lower token, or a lock to a revoked credential.
//!
//! The cluster is from `init`. Its only backup is older than the revocation, and a machine that is down never comes
//! back: if it did, that would only be another of the states.

mod operator;
mod step;

use std::fmt;

use leasehold_harness::process::beside_others;

use self::operator::Operator;
use self::step::Step;

/// More steps than any way out needs, even with a skipped part.
const STEPS_MAX: usize = 8;

/// What has become of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Running,
    Down,
    Emptied,
    /// From the backup. `restore` refuses any node but the first.
    Restored,
}

/// What kind of cluster it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kind {
    /// Otherwise the nodes' files decide who has access.
    has_policy: bool,
    has_keep_dir: bool,
    /// Whether a fourth node was being added, and has died.
    is_changing: bool,
}

const POLICY: Kind = Kind { has_policy: true, has_keep_dir: false, is_changing: false };
const FILES: Kind = Kind { has_policy: false, ..POLICY };
const KEEP_DIR: Kind = Kind { has_keep_dir: true, ..POLICY };

#[derive(Clone, Copy, Debug)]
struct State {
    fates: [Fate; 3],
    kind: Kind,
}

impl State {
    /// Nodes 2 and 3 are alike, so only one order of their fates is listed.
    fn all(first: Fate, kind: Kind) -> impl Iterator<Item = Self> {
        let fates = [Fate::Running, Fate::Down, Fate::Emptied];
        let pairs = (0..3).flat_map(move |at| (at..3).map(move |next| (fates[at], fates[next])));
        pairs.map(move |(second, third)| Self { fates: [first, second, third], kind })
    }

    /// Fails if the steps have ended a cluster that could go on, or destroyed the last copy of its data.
    fn assert_harmless(self, steps: &[Step]) {
        let survivors = self.fates.iter().filter(|fate| **fate == Fate::Running).count();
        let keeps_the_cluster = |step: &Step| matches!(step, Step::Replace(_) | Step::Abort);
        if survivors > 1 {
            assert!(steps.iter().all(keeps_the_cluster), "{self}: {steps:?}");
        }
        // Without a policy, the backup has all that the survivor knows.
        let is_covered =
            self.kind.has_keep_dir || self.fates[0] == Fate::Restored && !self.kind.has_policy;
        if survivors == 1 && !is_covered {
            assert!(matches!(steps[0], Step::Salvage(_)), "{self}: {steps:?}");
        }
    }

    /// Follows the advice to the end, and returns its steps and the number of their parts.
    fn play(self, skipped: Option<usize>) -> (Vec<Step>, usize) {
        let _slot = beside_others();
        let mut operator = Operator::before_the_disaster(self.kind, skipped);
        operator.suffer(self.fates);
        let mut steps = Vec::new();
        while let Some(step) = operator.await_advice() {
            steps.push(step.clone());
            assert!(steps.len() <= STEPS_MAX, "{self}, without part {skipped:?}: {steps:?}");
            operator.follow(&step);
        }
        operator.assert_grants_safely();
        println!("| {self} | {} | {steps:?} |", operator.skipped_part());
        (steps, operator.parts())
    }

    fn judge(self) -> Vec<Step> {
        let (steps, _) = self.play(None);
        self.assert_harmless(&steps);
        steps
    }

    fn skip_each_part(self) {
        let (_, parts) = self.play(None);
        assert!(parts > 0, "{self} needs no operator");
        for part in 0..parts {
            self.play(Some(part));
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Kind { has_policy, has_keep_dir, is_changing } = self.kind;
        write!(f, "{:?} with {}", self.fates, if has_policy { "a policy" } else { "files" })?;
        f.write_str(if has_keep_dir { ", keep-dir" } else { "" })?;
        f.write_str(if is_changing { ", changing" } else { "" })
    }
}

#[test]
#[ignore = "slow"]
fn slow_two_machines_die() {
    let steps = State { fates: [Fate::Down, Fate::Running, Fate::Down], kind: POLICY }.judge();
    assert_eq!(steps, [Step::Salvage(2), Step::Reopen]);
}

#[test]
#[ignore = "slow"]
fn slow_all_nodes_start_empty() {
    assert_eq!(State { fates: [Fate::Emptied; 3], kind: POLICY }.judge(), [Step::Reopen]);
}

#[test]
#[ignore = "slow"]
fn slow_a_restore_waits_for_a_survivor_that_was_not_emptied() {
    let fates = [Fate::Restored, Fate::Running, Fate::Emptied];
    assert_eq!(State { fates, kind: FILES }.judge(), [Step::Empty(vec![2]), Step::Reopen]);
}

macro_rules! all_states {
    ($($name:ident: $kind:expr;)*) => {$(
        mod $name {
            use super::*;

            all_states!(@first $kind; runs: Running, is_down: Down, is_emptied: Emptied, is_restored: Restored);
        }
    )*};
    (@first $kind:expr; $($name:ident: $first:ident),*) => {$(
        #[test]
        #[ignore = "extended"]
        fn $name() {
            State::all(Fate::$first, $kind).for_each(|state| drop(state.judge()));
        }
    )*};
}

all_states! {
    with_files: FILES;
    with_a_policy: POLICY;
    with_keep_dir: KEEP_DIR;
    during_a_change: Kind { is_changing: true, ..POLICY };
    during_a_change_with_keep_dir: Kind { is_changing: true, ..KEEP_DIR };
}

/// One state for each way out. The other states differ from these only until the nodes are stopped and emptied.
mod skipping {
    use super::Fate::{Down, Emptied, Restored, Running};
    use super::*;

    macro_rules! states {
        ($($name:ident: $fates:expr, $kind:expr;)*) => {$(
            #[test]
            #[ignore = "extended"]
            fn $name() {
                State { fates: $fates, kind: $kind }.skip_each_part();
            }
        )*};
    }

    states! {
        a_replacement: [Running, Running, Emptied], POLICY;
        a_salvage: [Down, Running, Down], POLICY;
        a_salvage_of_the_first_node: [Running, Emptied, Emptied], POLICY;
        a_restore: [Down, Down, Down], POLICY;
        a_restore_with_files: [Down, Down, Down], FILES;
        a_restore_beside_a_survivor: [Restored, Running, Down], FILES;
        a_reopening: [Emptied, Emptied, Emptied], POLICY;
        a_bootstrap_beside_a_survivor: [Running, Emptied, Down], KEEP_DIR;
        new_machines_beside_one_keep_dir: [Emptied, Down, Down], KEEP_DIR;
        a_restore_beside_keep_dir: [Down, Running, Down], KEEP_DIR;
        an_abort: [Running, Running, Down], Kind { is_changing: true, ..POLICY };
    }
}
