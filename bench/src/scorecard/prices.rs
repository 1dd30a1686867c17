//! What a release makes worse on purpose. Each price also has a line in the changelog.

use serde::Serialize;

use super::scenario::{Filter, Scenario};

/// A figure that may be worse than before a release.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Price {
    /// The second number of that release's version.
    pub(super) since_minor: u32,
    /// Filters, as for `--only`.
    pub(super) scenarios: &'static [&'static str],
    /// Its name in the table.
    pub(super) figure: &'static str,
    /// By how much it may be worse. This replaces the figure's tolerance, so it includes the noise.
    pub(super) factor: f64,
    pub(super) reason: &'static str,
}

/// Only those since the last release, which is the baseline.
pub(super) const ALL: &[Price] = &[];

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
