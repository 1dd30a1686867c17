//! An exhaustive search that checks the argument of docs/contributing/PROOFS.md#leader-change: one lease, up to
//! three leaders, and every possible order of renewals, records of remaining time, their removals,
//! commits, elections and stalls.
//!
//! In each world, no leader may end the lease earlier than one TTL after the sending of any
//! acknowledged renewal. That includes renewals acknowledged by a deposed leader that does not know
//! it was deposed. Stalls need no step of their own, because any step may come late. If any part of
//! the rule is left out, the same search must find a lease that ends too early.

mod world;

use std::collections::BTreeSet;

use world::{Bounds, Rule, Seen, Step, World};

/// The result of a search.
struct Found {
    worlds: usize,
    seen: BTreeSet<Seen>,
    /// The steps to the first end that came too early.
    violation: Option<Vec<Step>>,
}

/// Searches all worlds, breadth first, until one violates the rule.
fn search(bounds: Bounds) -> Found {
    let mut seen = BTreeSet::new();
    let mut known = BTreeSet::from([World::new()]);
    // Each world with the index of its predecessor and the step that led from there.
    let mut reached = vec![(World::new(), 0, Step::Tick)];
    let mut next = 0;
    while next < reached.len() {
        let world = reached[next].0.clone();
        for step in world.steps(bounds) {
            let (after, showed) = world.after(bounds, step);
            seen.extend(showed);
            if after.is_wrong() {
                let violation = Some(path(&reached, step, next));
                return Found { worlds: reached.len(), seen, violation };
            }
            if known.insert(after.clone()) {
                reached.push((after, next, step));
            }
        }
        next += 1;
    }
    Found { worlds: reached.len(), seen, violation: None }
}

fn path(reached: &[(World, usize, Step)], last: Step, mut at: usize) -> Vec<Step> {
    let mut steps = vec![last];
    while at > 0 {
        steps.push(reached[at].2);
        at = reached[at].1;
    }
    steps.reverse();
    steps
}

/// Three leaders; two renewals that interleave with each other's removals; two records by one
/// leader.
fn bounds(rule: Rule) -> [Bounds; 3] {
    [
        Bounds { leaders: 3, renewals: 1, records: 1, rule },
        Bounds { leaders: 2, renewals: 2, records: 1, rule },
        Bounds { leaders: 2, renewals: 1, records: 2, rule },
    ]
}

#[test]
fn no_leader_ends_a_lease_before_its_time() {
    for bounds in bounds(Rule::Whole) {
        let found = search(bounds);
        println!("{bounds:?}: {} worlds", found.worlds);
        assert_eq!(found.violation, None);
        assert_eq!(found.seen, BTreeSet::from([Seen::Used, Seen::Removed, Seen::Lost]));
    }
}

/// Every part of the rule is needed.
#[test]
fn a_weaker_rule_ends_a_lease_early() {
    for rule in [
        Rule::LooksAtTheStateAlone,
        Rule::AnswersBeforeTheRemoval,
        Rule::RemovalClearsTheMark,
        Rule::UnknownOutcomeClearsTheMark,
        Rule::OwnRecordsCount,
        Rule::NoConfirmedRound,
    ] {
        let found = search(bounds(rule)[2]);
        let steps = found.violation.unwrap_or_else(|| panic!("{rule:?} passes"));
        println!("{rule:?}, after {} worlds: {steps:?}", found.worlds);
    }
}
