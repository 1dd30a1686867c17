//! The plot: latency over load, one line for each system, as an SVG file.

use std::fmt::Write as _;

use super::{Cell, Comparison, PLOTTED, System, WORKLOADS};

const PANEL_WIDTH: f64 = 400.0;
const PANEL_HEIGHT: f64 = 330.0;
/// Space around the first panel, for the axes' texts.
const LEFT: f64 = 70.0;
const TOP: f64 = 100.0;
/// From one panel's left edge to the next one's.
const STRIDE: f64 = PANEL_WIDTH + 70.0;

/// One of the axes, both logarithmic.
struct Axis {
    min: f64,
    max: f64,
    /// Where these are in the picture.
    from: f64,
    to: f64,
}

impl Axis {
    /// An axis over whole powers of ten that has room for all values.
    fn over(values: impl Iterator<Item = f64> + Clone, from: f64, to: f64) -> Self {
        let min = values.clone().fold(f64::INFINITY, f64::min);
        let max = values.fold(0.0, f64::max);
        Self {
            min: 10_f64.powf(min.log10().floor()),
            max: 10_f64.powf(max.log10().ceil()),
            from,
            to,
        }
    }

    fn at(&self, value: f64) -> f64 {
        let share = (value / self.min).log10() / (self.max / self.min).log10();
        self.from + share * (self.to - self.from)
    }

    /// The powers of ten.
    fn ticks(&self) -> impl Iterator<Item = f64> {
        let (first, last) = (self.min.log10().round() as i32, self.max.log10().round() as i32);
        (first..=last).map(|power| 10_f64.powi(power))
    }
}

const fn colour(system: System) -> &'static str {
    match system {
        System::Probe => "#8a8a8a",
        System::Bare => "#74a9e0",
        System::Library => "#124a9c",
        System::Epoll => "#17a2a2",
        System::Encrypted => "#6a3d9a",
        System::Etcd => "#e08214",
        System::ZooKeeper => "#3b8f3b",
        System::Redis => "#b2182b",
    }
}

/// Draws the median and the 99th percentile side by side.
pub(super) fn svg(comparison: &Comparison) -> String {
    let (width, height) = (LEFT + 2.0 * STRIDE, TOP + PANEL_HEIGHT + 60.0);
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
         font-family=\"sans-serif\" font-size=\"13\" fill=\"#222\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    );
    legend(&mut svg, comparison);
    panel(&mut svg, comparison, LEFT, "Median of an acquire", |cell| cell.p50_ms.median);
    let right = LEFT + STRIDE;
    panel(&mut svg, comparison, right, "99th percentile of an acquire", |cell| cell.p99_ms.median);
    svg + "</svg>\n"
}

fn text(svg: &mut String, x: f64, y: f64, attributes: &str, text: &str) {
    let _ = writeln!(svg, "<text x=\"{x:.1}\" y=\"{y:.1}\" {attributes}>{text}</text>");
}

fn legend(svg: &mut String, comparison: &Comparison) {
    let loads: Vec<String> =
        WORKLOADS[..PLOTTED].iter().map(|workload| workload.total().to_string()).collect();
    let loads = loads.join(", ");
    let title = format!("Latency over load. Points from left to right: {loads} in flight");
    text(svg, LEFT, 22.0, "font-size=\"15\" font-weight=\"bold\"", &title);
    for (index, (system, _)) in comparison.systems.iter().enumerate() {
        let (x, y) = (LEFT + 220.0 * (index % 4) as f64, 44.0 + 18.0 * (index / 4) as f64);
        let colour = colour(*system);
        let _ = writeln!(
            svg,
            "<rect x=\"{x}\" y=\"{}\" width=\"18\" height=\"4\" fill=\"{colour}\"/>",
            y - 6.0
        );
        text(svg, x + 24.0, y, "", system.name());
    }
}

fn panel(
    svg: &mut String,
    comparison: &Comparison,
    left: f64,
    title: &str,
    latency_ms: impl Fn(&Cell) -> f64,
) {
    let plotted = comparison.cells.iter().filter(|cell| cell.workload < PLOTTED);
    let rates = plotted.clone().map(|cell| cell.per_second.median);
    let x_axis = Axis::over(rates, left, left + PANEL_WIDTH);
    // Both panels have the same scale, so that they can be compared.
    let latencies = plotted.flat_map(|cell| [cell.p50_ms.median, cell.p99_ms.median]);
    let y_axis = Axis::over(latencies, TOP + PANEL_HEIGHT, TOP);
    axes(svg, &x_axis, &y_axis);
    text(svg, left, TOP - 10.0, "font-weight=\"bold\"", title);
    for (system, _) in &comparison.systems {
        let points: Vec<(f64, f64)> = (0..PLOTTED)
            .filter_map(|workload| comparison.cell(*system, workload))
            .map(|cell| (x_axis.at(cell.per_second.median), y_axis.at(latency_ms(cell))))
            .collect();
        line(svg, &points, *system);
    }
}

fn axes(svg: &mut String, x_axis: &Axis, y_axis: &Axis) {
    let (bottom, left) = (y_axis.from, x_axis.from);
    for tick in x_axis.ticks() {
        let x = x_axis.at(tick);
        let _ = writeln!(
            svg,
            "<path d=\"M{x:.1} {bottom:.1}V{:.1}\" stroke=\"#ddd\" fill=\"none\"/>",
            y_axis.to
        );
        text(svg, x, bottom + 18.0, "text-anchor=\"middle\"", &short(tick));
    }
    for tick in y_axis.ticks() {
        let y = y_axis.at(tick);
        let _ = writeln!(
            svg,
            "<path d=\"M{left:.1} {y:.1}H{:.1}\" stroke=\"#ddd\" fill=\"none\"/>",
            x_axis.to
        );
        text(svg, left - 6.0, y + 4.0, "text-anchor=\"end\"", &format!("{} ms", tick as f32));
    }
    let middle = f64::midpoint(x_axis.from, x_axis.to);
    text(svg, middle, bottom + 40.0, "text-anchor=\"middle\"", "operations per second");
}

fn line(svg: &mut String, points: &[(f64, f64)], system: System) {
    let colour = colour(system);
    let width = if system == System::Library { 3.5 } else { 2.0 };
    let path: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    let _ = writeln!(
        svg,
        "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"{width}\"/>",
        path.join(" ")
    );
    for (x, y) in points {
        let _ = writeln!(svg, "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4\" fill=\"{colour}\"/>");
    }
}

/// Writes a power of ten as on an axis: `10`, `1k`, `1M`.
fn short(value: f64) -> String {
    match value {
        999_999.0.. => format!("{:.0}M", value / 1e6),
        999.0.. => format!("{:.0}k", value / 1e3),
        _ => format!("{value:.0}"),
    }
}
