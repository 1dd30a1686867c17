//! The manual's charts. Each function returns a name and its SVG, if the results are complete enough.

use std::time::Duration;

use clap::ValueEnum as _;

use crate::event::{Event, Fault};
use crate::figures::{Figure, P50, RATE};
use crate::page::thousands;
use crate::presets::failures::{OUTAGE, WORST_OUTAGE, sliding_p50};
use crate::presets::loads::Load;
use crate::rounds::{Results, Row};
use crate::svg::{BLUE, Bar, GREEN, GREY, ORANGE, ROW, Svg, WIDTH};
use crate::systems::System;

pub(crate) fn comparison(results: &Results) -> Option<(String, String)> {
    const SYSTEMS: [(System, &str); 4] = [
        (System::Library, BLUE),
        (System::Etcd, ORANGE),
        (System::EtcdLock, ORANGE),
        (System::ZooKeeper, GREEN),
    ];
    let panels = [
        (Load::Alone, P50, "One acquire alone: median in ms, lower is better"),
        (Load::FewConnections, RATE, "256 tasks on 8 connections: operations/s"),
        (Load::ManyConnections, RATE, "256 clients with a lock each: operations/s"),
        (Load::OneKey, RATE, "64 clients competing for one lock: hand-overs/s"),
    ];
    let mut svg = Svg::default();
    for (index, (load, figure, title)) in panels.into_iter().enumerate() {
        let case = load.case(Duration::ZERO).name;
        let bars = SYSTEMS
            .map(|(system, colour)| (system.name(), colour, results.get(&case, system, &figure)));
        if bars.iter().filter(|bar| bar.2.is_some()).count() < 2 {
            return None;
        }
        let at = ((index % 2) as f64 * WIDTH / 2.0, ((index / 2) as f64 * 6.0 + 0.5) * ROW);
        svg.heading(at, title);
        svg.bars(at, &bars, highest(&bars));
    }
    Some(("comparison".to_owned(), svg.finish("Leasehold beside other replicated lock services")))
}

pub(crate) fn failover(results: &Results) -> Option<(String, String)> {
    let bars = |figure: &Figure| -> Option<Vec<Bar>> {
        let bar = |fault: &Fault| {
            Some((fault.name(), BLUE, Some(results.get(fault.name(), System::Library, figure)?)))
        };
        Fault::value_variants().iter().map(bar).collect()
    };
    let (medians, worst) = (bars(&OUTAGE)?, bars(&WORST_OUTAGE)?);
    let mut svg = Svg::default();
    for (x, name, bars) in [(0.0, "median", &medians), (WIDTH / 2.0, "worst", &worst)] {
        svg.heading((x, ROW / 2.0), &format!("Leader fault to next lock, {name} in ms"));
        svg.bars((x, ROW / 2.0), bars, highest(&worst));
    }
    Some(("failover".to_owned(), svg.finish("Time from a fault of the leader to the next lock")))
}

fn highest(bars: &[Bar]) -> f64 {
    bars.iter().filter_map(|bar| bar.2).fold(0.0, f64::max)
}

/// Has a panel for each sickness, with each system's p50 over time.
pub(crate) fn sickness(results: &Results, nodes: u64) -> Option<(String, String)> {
    /// Leasehold is last, so that its line is on top.
    const SYSTEMS: [(System, &str); 2] = [(System::Etcd, ORANGE), (System::Library, BLUE)];
    const COLUMNS: usize = 3;
    /// The size of a panel's plot, without its labels.
    const PLOT: (f64, f64) = (175.0, 90.0);
    /// The scale spans this many powers of ten from 1 ms. A p50 outside it is drawn at its edge.
    const POWERS: u32 = 4;
    let panel = |rows: &[Row]| {
        let Event::Sick(sickness) = rows[0].last.case.event else { return None };
        let is_of =
            |row: &&Row, system| row.system == system && row.last.case.setting.nodes == nodes;
        let [first, second] = SYSTEMS.map(|(system, _)| rows.iter().find(|row| is_of(row, system)));
        Some((sickness, [sliding_p50(&first?.last), sliding_p50(&second?.last)]))
    };
    let panels: Vec<_> =
        results.rows.chunk_by(|one, next| one.case == next.case).filter_map(panel).collect();
    let times = &panels.first()?.1[0];
    let (first_s, last_s) = (times.first()?.0, times.last()?.0);

    let mut svg = Svg::default();
    let heading =
        format!("p50 of an acquire in ms, by seconds since the leader of {nodes} fell sick");
    svg.heading((0.0, ROW / 2.0), &heading);
    for (index, (system, colour)) in SYSTEMS.into_iter().enumerate() {
        let x = WIDTH - 60.0 - 95.0 * index as f64;
        svg.dot((x, ROW / 2.0), colour);
        svg.text((x + 9.0, ROW / 2.0), "start", colour, system.name());
    }
    for (index, (sickness, curves)) in panels.into_iter().enumerate() {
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
        for (curve, (_, colour)) in curves.into_iter().zip(SYSTEMS) {
            svg.polyline(curve.into_iter().map(|(s, ms)| (x(s), y(ms))), colour);
        }
    }
    Some((
        format!("sick-{nodes}"),
        svg.finish(&format!("Latency while the leader of {nodes} nodes is sick")),
    ))
}
