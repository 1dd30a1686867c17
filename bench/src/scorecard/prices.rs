//! What a release makes worse on purpose. Each price also has a line in the changelog.

use serde::Serialize;

use super::figures::{Figure, Figures};
use super::scenario::{Filter, Scenario};

/// A figure that may be worse than before a release.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Price {
    /// The second number of that release's version.
    pub(super) since_minor: u32,
    /// Filters, as for `--only`.
    pub(super) scenarios: &'static [&'static str],
    pub(super) figure: Figure,
    /// By how much it may be worse. This replaces the figure's tolerance, so it includes the noise.
    pub(super) factor: f64,
    pub(super) reason: &'static str,
}

pub(super) const ALL: &[Price] = &[
    Price {
        since_minor: 9,
        scenarios: &["tasks"],
        figure: Figure::Rate,
        factor: 2.2,
        reason: "a busy connection gives way to the others, so its entries are smaller",
    },
    Price {
        since_minor: 9,
        scenarios: &["tasks/mass-death", "processes/mass-death"],
        figure: Figure::Recovery,
        factor: f64::INFINITY,
        reason: "while a shard is saturated, expiries take up to half of it, so that they keep up",
    },
    Price {
        since_minor: 9,
        scenarios: &["tls/processes"],
        figure: Figure::Rate,
        factor: 1.8,
        reason: "short commits answer fewer commands in each TLS record",
    },
    Price {
        since_minor: 9,
        scenarios: &["tls/holders/restart"],
        figure: Figure::Lost,
        factor: f64::INFINITY,
        reason: "a node gathers entropy when it starts, and the key exchange is post-quantum",
    },
    Price {
        since_minor: 10,
        scenarios: &["tenants/burst"],
        figure: Figure::Errors,
        factor: f64::INFINITY,
        reason: "a full node refuses newcomers instead of closing connections that are in use",
    },
];

impl Price {
    pub(super) fn covers(&self, new: &Figures, old: &Figures) -> bool {
        !self.figure.is_worse(new, old, self.factor)
    }
}

/// Returns the prices of a scenario that were introduced after one release, up to another.
pub(super) fn between(old_minor: u32, new_minor: u32, scenario: Scenario) -> Vec<&'static Price> {
    let selects =
        |filter: &&str| filter.parse::<Filter>().expect("a valid filter").selects(scenario);
    let applies = |price: &&Price| {
        (old_minor + 1..=new_minor).contains(&price.since_minor)
            && price.scenarios.iter().any(selects)
    };
    ALL.iter().filter(applies).collect()
}
