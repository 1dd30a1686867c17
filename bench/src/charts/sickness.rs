//! The chart of `bench sick`: a panel for each sickness, with each system's p50 over time.

use leasehold_harness::sickness::Sickness;

use crate::network::System;
use crate::network::sick::Outcome;
use crate::page::thousands;
use crate::svg::{BLUE, GREY, ORANGE, ROW, Svg, WIDTH};

/// Leasehold is last, so that its line is on top.
const SYSTEMS: [(System, &str); 2] = [(System::Etcd, ORANGE), (System::Leasehold, BLUE)];
const COLUMNS: usize = 3;
/// The size of a panel's plot, without its labels.
const PLOT: (f64, f64) = (175.0, 90.0);
/// The scale spans this many powers of ten from 1 ms. A p50 outside it is drawn at its edge.
const POWERS: u32 = 4;

/// Returns `None` unless both systems were measured with this number of nodes.
pub(super) fn draw(outcomes: &[Outcome], nodes: u64) -> Option<String> {
    let find = |system, sickness| {
        let mut outcomes = outcomes.iter().filter(|it| it.case.nodes == nodes);
        outcomes.find(|it| it.case.system == system && it.case.sickness == sickness)
    };
    let panel = |sickness| {
        let [first, second] = SYSTEMS.map(|(system, _)| find(system, sickness));
        Some((sickness, [first?, second?]))
    };
    let panels: Vec<_> = Sickness::ALL.into_iter().filter_map(panel).collect();
    let times = &panels.first()?.1[0].p50_ms;
    let (first_s, last_s) = (times.first()?.0, times.last()?.0);

    let mut svg = Svg::default();
    let heading =
        format!("p50 of an acquire in ms, by seconds since the leader of {nodes} fell sick");
    svg.heading((0.0, ROW / 2.0), &heading);
    for (index, (system, colour)) in SYSTEMS.into_iter().enumerate() {
        let x = WIDTH - 60.0 - 95.0 * index as f64;
        svg.dot((x, ROW / 2.0), colour);
        svg.text((x + 9.0, ROW / 2.0), "start", colour, system.compared().name());
    }
    for (index, (sickness, outcomes)) in panels.into_iter().enumerate() {
        let left = (index % COLUMNS) as f64 * WIDTH / COLUMNS as f64 + 52.0;
        let top = (index / COLUMNS) as f64 * (PLOT.1 + 2.5 * ROW) + 2.5 * ROW;
        let x = |s: f64| left + PLOT.0 * (s - first_s) / (last_s - first_s);
        let y = |ms: f64| top + PLOT.1 * (1.0 - (ms.log10() / f64::from(POWERS)).clamp(0.0, 1.0));
        svg.text((left, top - 14.0), "start", GREY, sickness.name());
        for ms in (0..=POWERS).map(|power| 10_u64.pow(power)) {
            svg.line((left, y(ms as f64)), (left + PLOT.0, y(ms as f64)), GREY, 0.4);
            svg.text((left - 6.0, y(ms as f64)), "end", GREY, &thousands(ms));
        }
        svg.line((x(0.0), top), (x(0.0), top + PLOT.1), GREY, 0.8);
        for s in (0..=last_s as u64).step_by((last_s / 5.0).ceil() as usize) {
            svg.text((x(s as f64), top + PLOT.1 + 12.0), "middle", GREY, &s.to_string());
        }
        for (outcome, (_, colour)) in outcomes.into_iter().zip(SYSTEMS) {
            svg.polyline(outcome.p50_ms.iter().map(|(s, ms)| (x(*s), y(*ms))), colour);
        }
    }
    Some(svg.finish(&format!("Latency while the leader of {nodes} nodes is sick")))
}
