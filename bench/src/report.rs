//! Everything that one command has measured.

use std::fmt::{Display, Write as _};
use std::io;

use serde::Serialize;

/// It is serialised for `--json`.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    results: Vec<serde_json::Value>,
    /// The goals that were missed.
    pub missed: Vec<String>,
    /// The tables, for the page.
    #[serde(skip)]
    pub markdown: String,
    /// The name and the SVG of each chart.
    #[serde(skip)]
    pub charts: Vec<(String, String)>,
}

impl Report {
    /// Prints a result, and keeps it for the page.
    pub fn show(&mut self, markdown: &impl Display) {
        println!("{markdown}");
        let _ = writeln!(self.markdown, "{markdown}");
    }

    /// Keeps figures for `--json`.
    pub fn keep(&mut self, results: &impl Serialize) -> io::Result<()> {
        self.results.push(serde_json::to_value(results)?);
        Ok(())
    }

    /// Notes a goal, unless it was reached.
    pub fn goal(&mut self, is_reached: bool, text: &str) {
        self.missed.extend((!is_reached).then(|| text.to_owned()));
    }
}
