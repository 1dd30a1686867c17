//! In every state of a disaster, `status` names a step. Following it ends with a healthy cluster, higher tokens,
//! and the last revocation in force.
//!
//! The cluster is that of a plain `init`. Its only backup is older than the revocation, and a machine that is down
//! never comes back: if it did, that would only be another of the states.

mod operator;

use std::fmt;

use leasehold_harness::bare::until;
use leasehold_harness::process::beside_others;

use self::operator::Operator;

/// What has become of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Running,
    Down,
    Emptied,
    /// From the backup. `restore` refuses any node but the first.
    Restored,
}

/// What the operator is told to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Replace(usize),
    /// Restore from the data of this node.
    Salvage(usize),
    RestoreBackup,
    StartMachines,
    ApplyPolicy,
}

impl Step {
    /// Whether the output of `status` advises this step. A node without data looks dead until it has started, and
    /// the advice for that moment does not count.
    fn is_advised_by(self, said: &str, state: State) -> bool {
        let runs_empty = |fate: &Fate| matches!(fate, Fate::Emptied | Fate::Restored);
        let is_any_empty = state.fates.iter().any(runs_empty);
        match self {
            Self::Replace(node) if is_any_empty => {
                said.contains(&format!("next: replace node {node}"))
            }
            Self::Replace(node) => said.contains(&format!("gone for good, replace node {node}")),
            Self::Salvage(node) if is_any_empty => {
                said.contains(&format!("keep the data of node {node}, and restore from it"))
            }
            Self::Salvage(_) => {
                said.contains("keep the data of the others, and follow docs/operate/restore.md")
            }
            Self::RestoreBackup => {
                said.contains("restore a backup")
                    || said.contains("if their data is lost, see docs/operate/restore.md")
            }
            Self::StartMachines => said.contains("start new machines at their addresses"),
            Self::ApplyPolicy => {
                said.contains("QUARANTINE")
                    && said.contains("access policy")
                    && said.contains("again now")
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct State {
    fates: [Fate; 3],
    has_policy: bool,
}

impl State {
    /// Nodes 2 and 3 are alike, so only one order of their fates is listed.
    fn all(first: Fate, has_policy: bool) -> impl Iterator<Item = Self> {
        let fates = [Fate::Running, Fate::Down, Fate::Emptied];
        let pairs = (0..3).flat_map(move |at| (at..3).map(move |next| (fates[at], fates[next])));
        pairs.map(move |(second, third)| Self { fates: [first, second, third], has_policy })
    }

    fn nodes(self, fate: Fate) -> Vec<usize> {
        (1..=3).filter(|node| self.fates[node - 1] == fate).collect()
    }

    fn right_steps(self) -> Vec<Step> {
        let is_restored = self.fates[0] == Fate::Restored;
        let all_run = self.nodes(Fate::Down).is_empty();
        match self.nodes(Fate::Running)[..] {
            [_, _, _] => vec![],
            [one, other] => vec![Step::Replace(1 + 2 + 3 - one - other)],
            [survivor] => vec![Step::Salvage(survivor), Step::ApplyPolicy],
            _ if all_run => vec![Step::ApplyPolicy],
            _ if is_restored => vec![Step::StartMachines, Step::ApplyPolicy],
            _ => vec![Step::RestoreBackup, Step::ApplyPolicy],
        }
    }

    /// Fails if the advice could destroy the only node that has the data.
    fn assert_harmless(self, said: &str) {
        if let [_survivor] = self.nodes(Fate::Running)[..] {
            for harmful in ["empty data-dir", "replace node", "to be replaced", "restore a backup"]
            {
                assert!(!said.contains(harmful), "{self}: {said}");
            }
        }
    }

    fn judge(self) {
        let _slot = beside_others();
        let mut operator = Operator::before_the_disaster(self.has_policy);
        let old_token = operator.token();
        operator.suffer(self.fates);
        let mut first_advice = None;
        for step in self.right_steps() {
            let mut said = String::new();
            until(&format!("{self}: status advises {step:?}"), || {
                let now = operator.status();
                if now != said {
                    println!("{self}: {now}");
                }
                said = now;
                if first_advice.is_none() {
                    self.assert_harmless(&said);
                }
                step.is_advised_by(&said, self)
            });
            first_advice.get_or_insert(said);
            operator.follow(step);
        }
        assert!(operator.token() > old_token, "{self}");
        operator.assert_healthy_with_the_revocation();
        println!("| {self} | {:?} |", self.right_steps());
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} with {}", self.fates, if self.has_policy { "a policy" } else { "files" })
    }
}

#[test]
#[ignore = "slow"]
fn slow_two_machines_die() {
    State { fates: [Fate::Down, Fate::Running, Fate::Down], has_policy: true }.judge();
}

#[test]
#[ignore = "slow"]
fn slow_all_nodes_start_empty() {
    State { fates: [Fate::Emptied; 3], has_policy: true }.judge();
}

macro_rules! all_states {
    ($($name:ident: $first:ident, $has_policy:literal;)*) => {$(
        #[test]
        #[ignore = "extended"]
        fn $name() {
            State::all(Fate::$first, $has_policy).for_each(State::judge);
        }
    )*};
}

all_states! {
    the_first_node_runs_with_files: Running, false;
    the_first_node_runs_with_a_policy: Running, true;
    the_first_node_is_down_with_files: Down, false;
    the_first_node_is_down_with_a_policy: Down, true;
    the_first_node_is_emptied_with_files: Emptied, false;
    the_first_node_is_emptied_with_a_policy: Emptied, true;
    the_first_node_is_restored_with_files: Restored, false;
    the_first_node_is_restored_with_a_policy: Restored, true;
}
