//! The results as Markdown, in the parts of docs/BENCHMARKS.md that belong to this program.

use std::fmt::Write as _;
use std::io;
use std::path::Path;
use std::process::Command;

use super::{Cell, Comparison, Spread, System, WORKLOADS, Workload, plot};
use crate::load::tasks::Keys;

/// Results are between one of the first two lines and the last one.
const COMPARISON: &str = "<!-- results: `make compare` writes this part -->\n";
const ENCRYPTION: &str = "<!-- results: `bench tls --page` writes this part -->\n";
const END: &str = "<!-- end of the results -->\n";

/// Name of the plot, which lies beside the page.
const PLOT: &str = "latency.svg";

/// Replaces the results in a page, and the plot beside it.
pub fn update(page: &Path, comparison: &Comparison, rounds: usize, run_ms: u64) -> io::Result<()> {
    let conditions = conditions(&comparison.systems, rounds, run_ms);
    let tables = tables(comparison);
    let results = format!("{conditions}\n![Latency over load]({PLOT})\n\n{tables}");
    replace(page, COMPARISON, &results)?;
    std::fs::write(page.with_file_name(PLOT), plot::svg(comparison))
}

/// Replaces the cost of encryption in a page.
pub fn update_encryption(
    page: &Path,
    cells: &[Cell],
    rounds: usize,
    run_ms: u64,
) -> io::Result<()> {
    let system = (System::Library, env!("CARGO_PKG_VERSION").to_owned());
    let conditions = conditions(&[system], rounds, run_ms);
    replace(page, ENCRYPTION, &format!("{conditions}\n{}", encryption(cells)))
}

fn replace(page: &Path, begin: &str, results: &str) -> io::Result<()> {
    let text = std::fs::read_to_string(page)?;
    let parts = text.split_once(begin).and_then(|(before, rest)| {
        let (_, after) = rest.split_once(END)?;
        Some((before, after))
    });
    let (before, after) = parts.ok_or_else(|| {
        let text = format!("{} has no place for results: {begin}{END}", page.display());
        io::Error::new(io::ErrorKind::InvalidData, text)
    })?;
    std::fs::write(page, format!("{before}{begin}\n{results}\n{END}{after}"))
}

/// A table for each workload, and the limit probe's parts.
pub fn tables(comparison: &Comparison) -> String {
    let mut text = String::new();
    for (index, workload) in WORKLOADS.into_iter().enumerate() {
        if !comparison.cells.iter().any(|cell| cell.workload == index) {
            continue;
        }
        let _ = writeln!(text, "### {}\n", title(workload));
        let what = if workload.keys == Keys::One { "hand-overs/s" } else { "operations/s" };
        let _ = writeln!(text, "| | {what} | acquire p50 | acquire p99 |\n|---|---|---|---|");
        for cell in comparison.cells.iter().filter(|cell| cell.workload == index) {
            row(&mut text, cell);
        }
        text.push('\n');
    }
    let parts = &comparison.parts;
    let _ = write!(
        text,
        "### Disk and network\n\n\
         | | median |\n|---|---|\n\
         | `fdatasync` alone | {:.3} ms |\n\
         | `fdatasync` beside two others, as with three nodes on one disk | {:.3} ms |\n\
         | round trip | {:.3} ms |\n\
         | sum for a replicated request: one sync beside two others, two round trips | {:.3} ms |",
        parts.sync.p50_us / 1e3,
        parts.sync_of_three.p50_us / 1e3,
        parts.round_trip.p50_us / 1e3,
        parts.sum_us() / 1e3
    );
    if let Some(probe) = comparison.cell(System::Probe, 0) {
        let ratio = 1e3 * probe.p50_ms.median / parts.sum_us();
        let _ = write!(text, "\n| limit probe at 1 in flight, relative to that sum | {ratio:.2} |");
    }
    text + "\n"
}

/// A table with two rows for each load, without and with encryption, and their ratio.
pub fn encryption(cells: &[Cell]) -> String {
    let header = "| | operations/s | acquire p50 | acquire p99 |\n|---|---|---|---|\n";
    let mut text = header.to_owned();
    for pair in cells.chunks(2) {
        let _ = writeln!(text, "| **{}** | | | |", title(WORKLOADS[pair[0].workload]));
        for cell in pair {
            row(&mut text, cell);
        }
        let medians = |it: &Cell| [it.per_second, it.p50_ms, it.p99_ms].map(|it| it.median);
        let (plain, encrypted) = (medians(&pair[0]), medians(&pair[1]));
        let [rate, p50, p99] = [0, 1, 2].map(|index| encrypted[index] / plain[index]);
        let _ = writeln!(text, "| ratio of the medians | {rate:.2} | {p50:.2} | {p99:.2} |");
    }
    text
}

fn title(workload: Workload) -> String {
    let (total, connections) = (workload.total(), workload.connections);
    let connections = match connections {
        1 => "one connection".to_owned(),
        connections => format!("{connections} connections"),
    };
    match workload.keys {
        Keys::Distinct => format!("{total} in flight on {connections}"),
        Keys::One => format!("One key, {total} owners on {connections}"),
    }
}

fn row(text: &mut String, cell: &Cell) {
    let Cell { system, per_second, p50_ms, p99_ms, errors, .. } = cell;
    let name = system.name();
    let rate = spread(*per_second, |figure| thousands(figure.round() as u64));
    let [p50, p99] = [p50_ms, p99_ms].map(|ms| spread(*ms, significant) + " ms");
    let _ = write!(text, "| {name} | {rate}");
    for (kind, count) in errors {
        let _ = write!(text, " ({count} × `{kind}`)");
    }
    let _ = writeln!(text, " | {p50} | {p99} |");
}

/// `33,400 (31,000–35,200)`: the median, the lowest and the highest.
fn spread(figures: Spread, write: impl Fn(f64) -> String) -> String {
    let [median, min, max] = [figures.median, figures.min, figures.max].map(write);
    if min == max { median } else { format!("{median} ({min}–{max})") }
}

fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.char_indices() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Writes a number with about three digits.
fn significant(figure: f64) -> String {
    let decimals = if figure < 1.0 { 2 } else { usize::from(figure < 10.0) };
    format!("{figure:.decimals$}")
}

/// When, where and with what it was measured.
fn conditions(systems: &[(System, String)], rounds: usize, run_ms: u64) -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let processor = read("/proc/cpuinfo");
    let processor = processor.lines().find_map(|line| line.strip_prefix("model name"));
    let processor = processor.and_then(|line| line.split_once(": ")).map_or("unknown", |it| it.1);
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = read("/proc/sys/kernel/osrelease");
    let systems: Vec<String> = systems
        .iter()
        .filter(|(system, _)| !matches!(system, System::Probe | System::Bare))
        .map(|(system, version)| format!("{} {version}", system.name()))
        .collect();
    format!(
        "Measured on {} on {cores} cores of {}, Linux {}, with the data on {}: {}. \
         Median of {rounds} rounds of {} s, lowest and highest in brackets.\n",
        output("date", &["+%F"]),
        processor.trim(),
        kernel.trim(),
        output("findmnt", &["-no", "FSTYPE", "-T", &std::env::temp_dir().to_string_lossy()]),
        systems.join("; "),
        run_ms / 1_000,
    )
}

/// Returns what a program prints.
fn output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.ok().filter(|text| !text.is_empty()).unwrap_or_else(|| "unknown".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_harness::documents;

    #[test]
    fn figures_are_easy_to_read() {
        assert_eq!([7, 999, 1_000, 1_234_567].map(thousands), ["7", "999", "1,000", "1,234,567"]);
        assert_eq!([0.123, 1.26, 45.6].map(significant), ["0.12", "1.3", "46"]);
        let same = Spread { median: 1.0, min: 1.0, max: 1.0 };
        assert_eq!(spread(same, significant), "1.0");
    }

    #[test]
    fn each_result_has_its_place_in_the_page() {
        let dir = tempfile::tempdir().expect("a directory");
        let page = dir.path().join("page.md");
        std::fs::copy(documents::root().join("docs/BENCHMARKS.md"), &page).expect("the page");
        let places = [(COMPARISON, "other systems"), (ENCRYPTION, "encryption")];
        for (begin, results) in places {
            replace(&page, begin, results).expect("a place");
        }
        let text = std::fs::read_to_string(&page).expect("readable");
        for (begin, results) in places {
            assert!(text.contains(&format!("{begin}\n{results}\n{END}")), "{text}");
        }
    }
}
