//! Lists of facts about the interface. Every fact that was true of a release must still be true.
//!
//! In a file, a subject is a line of its own, and its facts are the indented lines below it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use serde_json::Value;

use crate::run::Output;

/// The releases whose interface was captured.
pub(crate) const RELEASES: [&str; 9] = [
    "36b3356", "80800250", "647c72dd", "40add644", "22606210", "188f71dd", "a0df6476", "5e50e06b",
    "e9399314",
];

/// Returns `first` and all later releases.
pub(crate) fn releases_since(first: &str) -> &'static [&'static str] {
    &RELEASES[RELEASES.iter().position(|release| *release == first).expect("a release")..]
}

/// Names a directory to which the facts that no release has yet are written.
const CAPTURE_VAR: &str = "LEASEHOLD_CAPTURE_DIR";

/// JSON fields on whose values programs branch. Of the others, only the type is a fact.
const ENUMERATED: [&str; 11] = [
    "class", "error", "event", "health", "kind", "mode", "ok", "outcome", "reason", "standing",
    "state",
];

/// Facts, by subject.
#[derive(Default)]
pub(crate) struct Listing(BTreeMap<String, BTreeSet<String>>);

impl Listing {
    pub(crate) fn add(&mut self, subject: &str, fact: impl Into<String>) {
        self.0.entry(subject.to_owned()).or_default().insert(fact.into());
    }

    /// Adds the fields of a JSON value with their types.
    pub(crate) fn add_json(&mut self, subject: &str, value: &Value) {
        self.add_fields(subject, "", value);
    }

    /// Adds a program's exit code, and the fields of all JSON lines that it printed.
    pub(crate) fn add_output(&mut self, subject: &str, output: &Output) {
        self.add(subject, format!("exit code {}", output.code));
        for (stream, text) in [("stdout", &output.stdout), ("stderr", &output.stderr)] {
            for value in text.lines().filter_map(|line| serde_json::from_str(line).ok()) {
                self.add_fields(subject, &format!("{stream} "), &value);
            }
        }
    }

    fn add_fields(&mut self, subject: &str, path: &str, value: &Value) {
        let is_enumerated = path.rsplit('.').next().is_some_and(|name| ENUMERATED.contains(&name));
        let fact = match value {
            Value::Object(fields) => {
                // Events of different kinds have different fields.
                let kind = value["event"].as_str().or(value["kind"].as_str());
                let kind = kind.map(|kind| format!("({kind})")).unwrap_or_default();
                for (name, field) in fields {
                    self.add_fields(subject, &format!("{path}{kind}.{name}"), field);
                }
                return;
            }
            Value::Array(items) => {
                for item in items {
                    self.add_fields(subject, &format!("{path}[]"), item);
                }
                "array"
            }
            _ if is_enumerated => &value.to_string(),
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "float",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
        };
        self.add(subject, format!("{path}: {fact}"));
    }

    /// Asserts that this list has every fact of each release's list of that name.
    pub(crate) fn check(&self, name: &str) {
        self.check_since(RELEASES[0], name);
    }

    /// The same for a list that the releases before `first` do not have.
    pub(crate) fn check_since(&self, first: &str, name: &str) {
        let name = format!("{name}.txt");
        let mut released = Self::default();
        for release in releases_since(first) {
            let path = crate::golden().join(release).join("interface").join(&name);
            // A release without new facts has no list.
            let Ok(frozen) = fs::read_to_string(&path) else { continue };
            assert!(!frozen.is_empty(), "{} is empty", path.display());
            let missing = self.missing(&frozen).text();
            assert!(missing.is_empty(), "true of {release}, but no longer ({name}):\n{missing}");
            facts(&frozen).for_each(|(subject, fact)| released.add(subject, fact));
        }
        let Some(dir) = std::env::var_os(CAPTURE_VAR) else {
            return assert!(!released.0.is_empty(), "no release has {name}");
        };
        let added = released.missing(&self.text()).text();
        if !added.is_empty() {
            let mut file = File::create_new(Path::new(&dir).join(name)).expect("a new file");
            file.write_all(added.as_bytes()).expect("the list is written");
        }
    }

    /// Returns the facts of `list` that this listing lacks.
    fn missing(&self, list: &str) -> Self {
        let mut missing = Self::default();
        for (subject, fact) in facts(list) {
            if !self.0.get(subject).is_some_and(|facts| facts.contains(fact)) {
                missing.add(subject, fact);
            }
        }
        missing
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for (subject, facts) in &self.0 {
            let _ = writeln!(text, "{subject}");
            for fact in facts {
                let _ = writeln!(text, "  {fact}");
            }
        }
        text
    }
}

/// Returns the facts of a list, each with its subject.
fn facts(list: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut subject = "";
    list.lines().filter_map(move |line| {
        let fact = line.strip_prefix("  ");
        if fact.is_none() {
            subject = line;
        }
        Some((subject, fact?))
    })
}

#[test]
fn removed_and_changed_fields_are_missing_and_new_ones_are_allowed() {
    let of = |value: Value| {
        let mut listing = Listing::default();
        listing.add_json("get", &value);
        listing
    };
    let then = of(serde_json::json!({ "a": 1, "b": [{ "c": 1 }], "d": 1, "mode": "shared" }));
    let now = of(serde_json::json!({ "a": 2, "b": [{ "c": "1" }], "e": 1, "mode": "read" }));
    let missing = "get\n  .b[].c: integer\n  .d: integer\n  .mode: \"shared\"\n";
    assert_eq!(now.missing(&then.text()).text(), missing);
}
