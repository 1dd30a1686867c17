//! Lists of facts about the interface. Every fact that was true of the last release must still be true.
//!
//! In a file, a subject is a line of its own, and its facts are the indented lines below it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::run::Output;

/// The release whose interface is frozen.
pub(crate) const LAST_RELEASE: &str = "d7bb92dc";

/// Names a directory to which today's lists are written.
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
                let kind = kind.map_or_default(|kind| format!("({kind})"));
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

    /// Asserts that this list has every fact of the frozen lists of that name: the last release's
    /// interface, and the bytes that any release has stored.
    pub(crate) fn check(&self, name: &str) {
        let name = format!("{name}.txt");
        let interface = crate::golden().join(LAST_RELEASE).join("interface").join(&name);
        let mut lists = crate::releases_with(&format!("formats/{name}"))
            .into_iter()
            .map(|release| crate::golden().join(release).join("formats").join(&name))
            .chain(interface.exists().then_some(interface))
            .peekable();
        if let Some(dir) = std::env::var_os(CAPTURE_VAR) {
            fs::write(Path::new(&dir).join(&name), self.text()).expect("the list is written");
        } else {
            assert!(lists.peek().is_some(), "no release has {name}");
        }
        for path in lists {
            let frozen = fs::read_to_string(&path).expect("a list");
            assert!(!frozen.is_empty(), "{} is empty", path.display());
            let missing = self.missing(&frozen).text();
            assert!(missing.is_empty(), "no longer true in {}:\n{missing}", path.display());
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
