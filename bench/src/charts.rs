//! The manual's charts, drawn from the results as `bench --json` saves them.

mod sickness;

use std::io;
use std::path::Path;

use clap::ValueEnum as _;
use serde::Deserialize;

use crate::compare::{Case, Comparison, System};
use crate::failover;
use crate::network::sick;
use crate::svg::{BLUE, Bar, GREEN, ORANGE, ROW, Svg, WIDTH};

/// The replicated systems.
const SYSTEMS: [(System, &str); 4] = [
    (System::Library, BLUE),
    (System::Etcd, ORANGE),
    (System::EtcdLock, ORANGE),
    (System::ZooKeeper, GREEN),
];

#[derive(Deserialize)]
struct Results {
    comparison: Option<Comparison>,
    failover: Vec<(u64, Vec<failover::Outcome>)>,
    #[serde(default)]
    sick: Vec<sick::Outcome>,
}

/// Writes the charts for which the results are complete into `dir`, and returns their names.
pub fn draw(json: &str, dir: &Path) -> io::Result<Vec<&'static str>> {
    let results: Results = serde_json::from_str(json)?;
    let mut names = Vec::new();
    for (name, chart) in [
        ("comparison", results.comparison.as_ref().and_then(comparison)),
        ("failover", results.failover.first().and_then(|(_, outcomes)| failover(outcomes))),
        ("sick-3", sickness::draw(&results.sick, 3)),
        ("sick-5", sickness::draw(&results.sick, 5)),
    ] {
        let Some(chart) = chart else { continue };
        std::fs::create_dir_all(dir)?;
        std::fs::write(dir.join(name).with_extension("svg"), chart)?;
        names.push(name);
    }
    Ok(names)
}

fn comparison(results: &Comparison) -> Option<String> {
    let panels = [
        (Case::Alone, "One acquire alone: median in ms, lower is better"),
        (Case::FewConnections, "256 tasks on 8 connections: operations/s"),
        (Case::ManyConnections, "256 clients with a lock each: operations/s"),
        (Case::OneKey, "64 clients competing for one lock: hand-overs/s"),
    ];
    let mut svg = Svg::default();
    for (index, (case, title)) in panels.into_iter().enumerate() {
        let bars =
            SYSTEMS.map(|(system, colour)| (system.name(), colour, results.median(system, case)));
        if bars.iter().filter(|bar| bar.2.is_some()).count() < 2 {
            return None;
        }
        let at = ((index % 2) as f64 * WIDTH / 2.0, ((index / 2) as f64 * 6.0 + 0.5) * ROW);
        svg.heading(at, title);
        svg.bars(at, &bars, highest(&bars));
    }
    Some(svg.finish("Leasehold beside other replicated lock services"))
}

fn failover(outcomes: &[failover::Outcome]) -> Option<String> {
    if outcomes.len() < failover::Case::value_variants().len() {
        return None;
    }
    let bars = |us: fn(&failover::Outcome) -> f64| -> Vec<Bar> {
        outcomes.iter().map(|it| (it.case.name(), BLUE, Some(us(it) / 1e3))).collect()
    };
    let (medians, worst) = (bars(|it| it.summary.p50_us), bars(|it| it.summary.max_us));
    let mut svg = Svg::default();
    for (x, name, bars) in [(0.0, "median", &medians), (WIDTH / 2.0, "worst", &worst)] {
        svg.heading((x, ROW / 2.0), &format!("Leader fault to next lock, {name} in ms"));
        svg.bars((x, ROW / 2.0), bars, highest(&worst));
    }
    Some(svg.finish("Time from a fault of the leader to the next lock"))
}

fn highest(bars: &[Bar]) -> f64 {
    bars.iter().filter_map(|bar| bar.2).fold(0.0, f64::max)
}
