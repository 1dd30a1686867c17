//! Results as Markdown, and their places in docs/reference/benchmarks.md.
//!
//! A place is marked with the command line that fills it, so no other measurement can end up there.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::process::Command;

use serde::Serialize;

const END: &str = "<!-- end of the results -->\n";

/// The place for the results of one command in a page.
#[derive(Debug)]
pub struct Place {
    page: PathBuf,
    begin: String,
}

impl Place {
    /// Finds the place of `bench` with these arguments. `--page` and `--json` do not count.
    pub fn find(page: PathBuf, mut arguments: impl Iterator<Item = String>) -> io::Result<Self> {
        let mut command = vec!["bench".to_owned()];
        while let Some(argument) = arguments.next() {
            match argument.split_once('=') {
                Some(("--page" | "--json", _)) => {}
                None if argument == "--page" || argument == "--json" => drop(arguments.next()),
                _ => command.push(argument),
            }
        }
        let place = Self { page, begin: format!("<!-- results: {} -->\n", command.join(" ")) };
        place.text_around()?;
        Ok(place)
    }

    /// Replaces the results, and adds when and where they were measured, unless the page says
    /// that further up.
    pub fn write(&self, results: &str) -> io::Result<()> {
        let (before, after) = self.text_around()?;
        let (begin, conditions) = (&self.begin, conditions() + "\n\n");
        let conditions = if before.contains(&conditions) { "" } else { &conditions };
        std::fs::write(&self.page, format!("{before}{begin}\n{results}{conditions}{END}{after}"))
    }

    fn text_around(&self) -> io::Result<(String, String)> {
        let page = self.page.display();
        let text = std::fs::read_to_string(&self.page)
            .map_err(|error| io::Error::other(format!("{page}: {error}")))?;
        let parts = text.split_once(&self.begin).and_then(|(before, rest)| {
            let (_, after) = rest.split_once(END)?;
            Some((before.to_owned(), after.to_owned()))
        });
        parts.ok_or_else(|| {
            io::Error::other(format!("{page} has no place for these results:\n{}{END}", self.begin))
        })
    }
}

/// A Markdown table.
#[derive(Debug)]
pub struct Table(Vec<Vec<String>>);

impl Table {
    /// Begins a table with these headings.
    pub fn new<'a>(headings: impl IntoIterator<Item = &'a str>) -> Self {
        Self(vec![headings.into_iter().map(str::to_owned).collect()])
    }

    /// Adds a row.
    pub fn row(&mut self, name: impl Into<String>, cells: impl IntoIterator<Item = String>) {
        self.0.push([name.into()].into_iter().chain(cells).collect());
    }
}

impl fmt::Display for Table {
    /// Pads the cells, so that the table can also be read in a terminal.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = |column: usize| {
            let cells = self.0.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..self.0[0].len()).map(width).collect();
        let rule: Vec<String> = widths.iter().map(|width| "-".repeat(*width)).collect();
        for row in [&self.0[0], &rule].into_iter().chain(&self.0[1..]) {
            for (cell, width) in row.iter().zip(&widths) {
                write!(f, "| {cell:<width$} ")?;
            }
            writeln!(f, "|")?;
        }
        Ok(())
    }
}

/// A figure of several rounds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Spread {
    /// Median; of an even number of rounds the lower one.
    pub median: f64,
    /// Lowest.
    pub min: f64,
    /// Highest.
    pub max: f64,
}

impl Spread {
    /// Panics without figures.
    pub fn of(figures: impl Iterator<Item = f64>) -> Self {
        let mut figures: Vec<f64> = figures.collect();
        figures.sort_by(f64::total_cmp);
        let last = figures.len().checked_sub(1).expect("there was a round");
        // Either middle figure alone would flatter times, or else rates.
        let median = f64::midpoint(figures[last / 2], figures[last.div_ceil(2)]);
        Self { median, min: figures[0], max: figures[last] }
    }
}

impl fmt::Display for Spread {
    /// `33,400 (31,000–35,200)`: the median, the lowest and the highest.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [median, min, max] = [self.median, self.min, self.max].map(number);
        if min == max { write!(f, "{median}") } else { write!(f, "{median} ({min}–{max})") }
    }
}

/// Writes a figure with at least two digits that count, and commas between thousands. A ratio to
/// zero is a dash.
pub fn number(figure: f64) -> String {
    match figure {
        _ if !figure.is_finite() => "–".to_owned(),
        0.0 => "0".to_owned(),
        ..0.1 => format!("{figure:.3}"),
        ..10.0 => format!("{figure:.2}"),
        ..100.0 => format!("{figure:.1}"),
        _ => thousands(figure.round() as u64),
    }
}

/// Writes a count with commas between thousands.
pub fn thousands(number: u64) -> String {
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

/// When and where it was measured.
fn conditions() -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let processor = read("/proc/cpuinfo");
    let processor = processor.lines().find_map(|line| line.strip_prefix("model name"));
    let processor = processor.and_then(|line| line.split_once(": ")).map_or("unknown", |it| it.1);
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = read("/proc/sys/kernel/osrelease");
    format!(
        "Measured on {} on {cores} cores of {}, Linux {}.",
        output("date", &["+%F"]),
        processor.trim(),
        kernel.trim(),
    )
}

/// Returns the last line that a program prints.
fn output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.unwrap_or_default().lines().last().unwrap_or("unknown").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_easy_to_read() {
        let figures = [0.0, 0.0123, 0.123, 45.67, 999.0, 1_234_567.4, f64::INFINITY];
        assert_eq!(figures.map(number), ["0", "0.012", "0.12", "45.7", "999", "1,234,567", "–"]);
        assert_eq!(Spread::of([3.0, 1.0, 2.0].into_iter()).to_string(), "2.00 (1.00–3.00)");
        assert_eq!(Spread::of([100.0].into_iter()).to_string(), "100");
    }

    #[test]
    fn results_go_only_to_the_place_of_their_command() {
        let dir = tempfile::tempdir().expect("a directory");
        let page = dir.path().join("page.md");
        let first = format!("<!-- results: bench open -->\nkept\n{END}");
        let second = "<!-- results: bench open --rate 5 -->\n";
        std::fs::write(&page, format!("{first}{second}old\n{END}rest\n")).expect("written");
        let find = |line: &str| Place::find(page.clone(), line.split(' ').map(str::to_owned));
        find("open --rate 6").expect_err("there is no such place");
        let place = find("open --page x --rate 5 --json=y").expect("a place");
        place.write("new\n\n").expect("written");
        let expected = format!("{first}{second}\nnew\n\n{}\n\n{END}rest\n", conditions());
        assert_eq!(std::fs::read_to_string(&page).expect("readable"), expected);
        find("open").expect("a place").write("").expect("written");
        place.write("").expect("written");
        let text = std::fs::read_to_string(&page).expect("readable");
        assert_eq!(text.matches(&conditions()).count(), 1);
    }
}
