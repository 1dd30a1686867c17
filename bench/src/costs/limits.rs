//! The limits that CI checks. They catch only coarse faults, such as a thread that spins or requests
//! that are no longer batched, because timers and batches make every figure depend on the machine.
//!
//! The tests named `costs`, in `simulated` and in the client's core, check exact counts on virtual time.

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

/// A figure is a fault if it exceeds the usual one by this factor.
pub(crate) const TOLERANCE: f64 = 3.0;

const fn usually(cost: Cost, at_1: f64, at_256: f64) -> Limit {
    Limit { cost, at_1: at_1 * TOLERANCE, at_256: at_256 * TOLERANCE }
}

/// All limits, in the order of the table. The usual figures are the highest seen on two cores with
/// `io_uring`.
pub const LIMITS: [Limit; 13] = [
    usually(Cost::ClientSystemCalls, 3.2, 0.24),
    usually(Cost::ClientSwitches, 1.0, 0.04),
    usually(Cost::ClientAllocations, 6.3, 3.5),
    usually(Cost::OneThreadSystemCalls, 3.2, 0.24),
    usually(Cost::OneThreadSwitches, 1.0, 0.02),
    usually(Cost::OneThreadAllocations, 6.3, 3.5),
    usually(Cost::NodeSystemCalls, 12.0, 0.37),
    usually(Cost::NodeSwitches, 17.0, 0.29),
    usually(Cost::NodeAllocations, 143.0, 6.7),
    usually(Cost::LogBytes, 870.0, 360.0),
    usually(Cost::ReceivedBytes, 790.0, 390.0),
    usually(Cost::SentBytes, 730.0, 320.0),
    usually(Cost::ProbeRatio, 8.7, 15.0),
];

/// The highest allowed figures of an idle node.
pub const IDLE: Idle = Idle { core_percent: 1.8 * TOLERANCE, switches: 70.0 * TOLERANCE };

/// Returns a line about idle nodes, and what is above its limit.
pub fn check_idle(idle: &Idle) -> (String, Vec<String>) {
    let figures = [
        ("percent of a core", idle.core_percent, IDLE.core_percent),
        ("context switches per second", idle.switches, IDLE.switches),
    ];
    let (mut texts, mut exceeded) = (Vec::new(), Vec::new());
    for (name, figure, limit) in figures {
        let text = format!("{figure:.1} {name} (limit {limit:.1})");
        if figure > limit {
            exceeded.push(format!("an idle node: {text}"));
        }
        texts.push(text);
    }
    (format!("An idle node: {}.\n", texts.join(", ")), exceeded)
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
                        .push(format!("{name}: {figure:.2} at {load} in flight, limit {limit:.2}"));
                }
                number(figure)
            }
        };
        let (one, many) = (cell(at_1, limit_1), cell(at_256, limit_256));
        table.row(name, [one, number(limit_1), many, number(limit_256)]);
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
