//! The manual's charts, drawn from the results as `bench --json` saves them.

mod sickness;

use std::io;
use std::path::Path;

use clap::ValueEnum as _;
use serde::Deserialize;

use crate::compare::{Case, Comparison, RATES, System};
use crate::failover;
use crate::network::sick;
use crate::svg::{BLUE, Bar, GREEN, GREY, ORANGE, ROW, Svg, WIDTH};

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
        ("latency", results.comparison.as_ref().and_then(latency)),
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

fn latency(results: &Comparison) -> Option<String> {
    let curve = |(system, colour): (System, &'static str)| {
        let point = |rate| Some((rate, results.curve_ms(system, rate)?));
        let points: Vec<_> = RATES.into_iter().filter_map(point).collect();
        (!points.is_empty()).then_some((system.name(), colour, points))
    };
    let curves: Vec<_> = SYSTEMS.into_iter().filter_map(curve).collect();
    if curves.len() < 2 {
        return None;
    }
    // Both axes are logarithmic, and span whole powers of ten.
    let powers = || curves.iter().flat_map(|it| &it.2).flat_map(|it| it.1).map(f64::log10);
    let (low, high) = (powers().reduce(f64::min)?.floor(), powers().reduce(f64::max)?.ceil());
    let y = |ms: f64| 240.0 - 200.0 * (ms.log10() - low) / (high - low);
    let [first, .., last] = RATES;
    let mut svg = Svg::default();
    for (panel, quantile) in ["p50", "p99"].into_iter().enumerate() {
        let left = panel as f64 * WIDTH / 2.0;
        let x = |rate: f64| left + 50.0 + 280.0 * (rate / first).log(last / first);
        svg.heading((left, ROW / 2.0), &format!("{quantile} of an acquire, ms"));
        for ms in (low as i32..=high as i32).map(|power| 10_f64.powi(power)) {
            svg.line((x(first), y(ms)), (x(last), y(ms)), GREY, 0.4);
            svg.text((x(first) - 10.0, y(ms)), "end", GREY, &ms.to_string());
        }
        for rate in RATES {
            svg.text((x(rate), 256.0), "middle", GREY, &(rate / 1e3).to_string());
        }
        svg.text((left + 190.0, 276.0), "middle", GREY, "thousand operations/s offered");
        for (_, colour, points) in &curves {
            let mut previous = None;
            for point in points.iter().map(|(rate, ms)| (x(*rate), y(ms[panel]))) {
                svg.line(previous.replace(point).unwrap_or(point), point, colour, 2.0);
                svg.dot(point, colour);
            }
        }
    }
    for (index, (name, colour, _)) in curves.iter().enumerate() {
        let x = 50.0 + 100.0 * index as f64;
        svg.dot((x, 306.0), colour);
        svg.text((x + 9.0, 306.0), "start", colour, name);
    }
    svg.text((WIDTH - 30.0, 306.0), "end", GREY, "A line ends at the last rate that was served.");
    Some(svg.finish("Latency against offered load"))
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
