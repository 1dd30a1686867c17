//! The limits that CI checks, and how they were found.
//!
//! Each is about a quarter above the highest figure of ten runs on two cores, some of them beside
//! compilers that kept both busy (load averages of 1 to 10), unless its comment says otherwise. To
//! change one, run `make costs PROFILE=optimised` as CI does, take the new figure plus a quarter, and
//! say in the same commit what makes operations cheaper or dearer.

use super::{Cost, Costs, Idle};
use crate::page::{Table, number};

/// The highest allowed figures.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// What is limited.
    pub cost: Cost,
    /// With one cycle in progress.
    pub at_1: f64,
    /// With 256 cycles in progress.
    pub at_256: f64,
}

const fn limit(cost: Cost, at_1: f64, at_256: f64) -> Limit {
    Limit { cost, at_1, at_256 }
}

/// All limits, in the order of the table.
pub const LIMITS: [Limit; 13] = [
    // Seen in one run: 3.2 and 0.24; 1.0 and 0.037; 7.4 and 5.0. Under load, how many requests share
    // a send varies: there the first two are twice the figure. Beside compilers the client checks
    // slow nodes, which takes 5 more allocations.
    limit(Cost::ClientSystemCalls, 4.6, 0.5),
    limit(Cost::ClientSwitches, 1.5, 0.08),
    limit(Cost::ClientAllocations, 15.0, 6.0),
    // Seen: 3.1 to 3.6, and 0.14 to 0.24; the second as above.
    limit(Cost::OneThreadSystemCalls, 4.6, 0.48),
    // Seen: 1.03 to 1.16 (one wait for each answer), and 0.01.
    limit(Cost::OneThreadSwitches, 1.5, 0.05),
    // Seen in one run: 7.3, and 4.9.
    limit(Cost::OneThreadAllocations, 15.0, 6.0),
    // Seen on io_uring: 12, and 0.37; the second varies with the length of batches: twice the figure.
    // On a slow machine no commit notice is held back, so the limits of a lone request allow them.
    limit(Cost::NodeSystemCalls, 22.0, 0.8),
    // Seen: 15 to 18, and 0.10 to 0.29; the second as above.
    limit(Cost::NodeSwitches, 22.0, 0.58),
    // Seen in one run: 143, without notices; and 6.6, of which 3 depend on the batches.
    limit(Cost::NodeAllocations, 215.0, 10.0),
    // Seen: 861 to 871, and 362. It hardly varies: a tenth above, and a fifth.
    limit(Cost::LogBytes, 960.0, 435.0),
    // Seen: 786, or up to 1,086 with all notices; and 389. A seventh above, and a fifth.
    limit(Cost::ReceivedBytes, 1_240.0, 465.0),
    // Seen: 721, or up to 1,021; and 323. As above.
    limit(Cost::SentBytes, 1_170.0, 385.0),
    // Seen: 2.7 to 8.7, and 5.5 to 15.3: beside compilers both programs wait for a core, Leasehold more
    // often. Twice the highest, so only a coarse fault exceeds it.
    limit(Cost::ProbeRatio, 18.0, 32.0),
];

/// The highest allowed figures of an idle node. Seen: 0.6 to 1.8 percent, and 59 to 76 context switches.
/// The first is a time, which depends on the host and the build. Its limit is twice the highest figure,
/// and catches a node that spins. The switches catch one that wakes too often.
pub const IDLE: Idle = Idle { core_percent: 3.6, switches: 95.0 };

/// Returns a line about idle nodes, and what is above its limit.
pub fn check_idle(idle: &Idle) -> (String, Vec<String>) {
    let figures = [
        ("percent of a core", idle.core_percent, IDLE.core_percent),
        ("context switches per second", idle.switches, IDLE.switches),
    ];
    let text = |(name, figure, limit)| format!("{figure:.1} {name} (limit {limit})");
    let exceeded = figures.into_iter().filter(|(_, figure, limit)| figure > limit);
    let exceeded = exceeded.map(|figure| format!("an idle node: {}", text(figure))).collect();
    (format!("An idle node: {}.\n", figures.map(text).join(", ")), exceeded)
}

/// Returns the table, and what is above its limit.
pub fn check(at_1: &Costs, at_256: &Costs) -> (Table, Vec<String>) {
    let mut table = Table::new(["per operation", "1 in flight", "limit", "256 in flight", "limit"]);
    let mut exceeded = Vec::new();
    for Limit { cost, at_1: limit_1, at_256: limit_256 } in LIMITS {
        let name = cost.name();
        let mut cell = |costs: &Costs, limit: f64| match costs.get(cost) {
            None => "not counted".to_owned(),
            Some(figure) => {
                if figure > limit {
                    let load = costs.in_flight;
                    exceeded
                        .push(format!("{name}: {figure:.2} at {load} in flight, limit {limit}"));
                }
                number(figure)
            }
        };
        let (one, many) = (cell(at_1, limit_1), cell(at_256, limit_256));
        // This ratio only catches coarse faults. The comparison measures it properly.
        if cost != Cost::ProbeRatio {
            table.row(name, [one, number(limit_1), many, number(limit_256)]);
        }
    }
    (table, exceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Figures as high as their limits allow.
    fn highest(in_flight: usize, limit: fn(Limit) -> f64) -> Costs {
        Costs { in_flight, figures: LIMITS.map(|it| (it.cost, limit(it))).to_vec() }
    }

    #[test]
    fn both_limits_of_an_idle_node_are_checked() {
        assert_eq!(check_idle(&IDLE).1, Vec::<String>::new());
        for (core, switches) in [(1.01, 1.0), (1.0, 1.01)] {
            let (core_percent, switches) = (core * IDLE.core_percent, switches * IDLE.switches);
            assert_eq!(check_idle(&Idle { core_percent, switches }).1.len(), 1);
        }
    }

    #[test]
    fn each_limit_is_checked_at_both_loads() {
        let (one, many) = (highest(1, |it| it.at_1), highest(256, |it| it.at_256));
        assert_eq!(check(&one, &many).1, Vec::<String>::new());
        for (index, limit) in LIMITS.iter().enumerate() {
            for (one_factor, many_factor) in [(1.01, 1.0), (1.0, 1.01)] {
                let (mut one, mut many) = (one.clone(), many.clone());
                one.figures[index].1 *= one_factor;
                many.figures[index].1 *= many_factor;
                let exceeded = check(&one, &many).1;
                assert_eq!(exceeded.len(), 1);
                assert!(exceeded[0].starts_with(limit.cost.name()), "{exceeded:?}");
            }
        }
    }
}
