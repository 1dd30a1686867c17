//! Collects configuration values from a TOML file and from flags. Checks only that a key exists and
//! that its value has the right type.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use leasehold_input::text::line_at;
use toml::{Table, Value};

use super::{ConfigError, Fallback, KEYS, Key, Kind, Problem, find};

/// A value as it was written, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Given {
    pub(super) text: String,
    pub(super) origin: String,
}

impl Given {
    fn is_flag(&self) -> bool {
        self.origin.starts_with("flag")
    }
}

/// Values collected so far; a later one replaces an earlier one of the same key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub(super) values: BTreeMap<&'static str, Given>,
    pub(super) problems: Vec<Problem>,
    file: Option<PathBuf>,
}

impl Settings {
    /// Returns settings without any value.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether any values come from a file.
    pub(crate) const fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Adds the values of a TOML file. Unknown keys and wrong types are recorded as problems, which
    /// `Config::resolve` reports together with all others.
    pub fn add_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let text = leasehold_input::toml::read(path)
            .map_err(|why| ConfigError::Unreadable { path: path.to_owned(), why })?;
        let table: Table = text.parse().map_err(|error| ConfigError::NotToml {
            path: path.to_owned(),
            why: syntax_error(&text, &error),
        })?;
        self.file = Some(path.to_owned());
        let origin = format!("config file {}", path.display());
        for (name, value) in &table {
            // `node_id` is `node-id`, unless the file has both.
            let dashed = name.replace('_', "-");
            let is_alias = find(&dashed).is_some() && !table.contains_key(&dashed);
            self.add_toml(if is_alias { &dashed } else { name }, value, &origin);
        }
        Ok(())
    }

    /// Adds the value of one flag.
    pub fn add_flag(&mut self, name: &str, text: &str) {
        self.add(name, Ok(text.to_owned()), &format!("flag --{name}"));
    }

    /// Returns the file that decides a key's value; `None` if a flag does.
    pub(crate) fn file_for(&self, name: &str) -> Option<&Path> {
        let is_flag = self.values.get(name).is_some_and(Given::is_flag);
        self.file.as_deref().filter(|_| !is_flag)
    }

    /// Returns a key's value as it was written, or else its default.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        match (self.values.get(name), find(name)?.fallback) {
            (Some(given), _) => Some(&given.text),
            (None, Fallback::Value(value)) => Some(value),
            (None, Fallback::Required | Fallback::Unset(_)) => None,
        }
    }

    /// Returns the same flags over what the file has now.
    pub(super) fn reread(&self) -> Result<Self, ConfigError> {
        // A pipe cannot be read again.
        let Some(file) = self.file.as_deref().filter(|file| file.is_file()) else {
            return Ok(self.clone());
        };
        let mut now = Self::new();
        now.add_file(file)?;
        now.values.extend(self.values.clone().into_iter().filter(|(_, given)| given.is_flag()));
        Ok(now)
    }

    fn add_toml(&mut self, name: &str, value: &Value, origin: &str) {
        let text = find(name).map_or(Ok(String::new()), |key| as_text(value, key));
        self.add(name, text, origin);
    }

    fn add(&mut self, name: &str, text: Result<String, String>, origin: &str) {
        let result = match (find(name), text) {
            (None, _) if name.replace('_', "-") == "fast-failover" => Err(format!(
                "no such key ({origin}); it is a flag of `init` and `dev`, which sets heartbeat-ms, \
                 election-min-ms and election-max-ms: see docs/operate/tune.md#fast-failover"
            )),
            (None, _) => {
                // A file of another kind may have a great many keys, of which few are shown.
                let similar = (self.problems.len() < KEYS.len()).then(|| similar(name)).flatten();
                let hint = similar.map(|key| format!("; did you mean {key}?")).unwrap_or_default();
                Err(format!("no such key ({origin}){hint}"))
            }
            (Some(_), Err(what)) => Err(format!("{what} (from {origin})")),
            (Some(key), Ok(text)) => Ok((key.name, text)),
        };
        match result {
            Ok((name, text)) => {
                self.values.insert(name, Given { text, origin: origin.to_owned() });
            }
            Err(what) => self.problems.push(Problem { key: name.to_owned(), what }),
        }
    }
}

/// Names the line of a syntax error, and quotes its beginning.
fn syntax_error(text: &str, error: &toml::de::Error) -> String {
    let at = error.span().unwrap_or_default().start;
    let number = line_at(text, at);
    let line: String = text.lines().nth(number - 1).unwrap_or_default().chars().take(80).collect();
    let why = leasehold_input::toml::explain(text, at, error.message());
    format!("line {number}: {why}\n  {}", leasehold_input::show::printable(&line))
}

/// Returns the key of which `name` is probably a misspelling.
fn similar(name: &str) -> Option<&'static str> {
    let name: String = name.chars().take(40).flat_map(char::to_lowercase).collect();
    let distances = KEYS.iter().map(|key| (strsim::osa_distance(&name, key.name), key.name));
    distances.min().filter(|(distance, key)| *distance <= key.len() / 3).map(|(_, key)| key)
}

/// Fails if a node would refuse the type of a known key's value.
pub(crate) fn check_type(name: &str, value: &Value) -> Result<(), String> {
    let checked = find(name).map_or(Ok(()), |key| as_text(value, key).map(drop));
    checked.map_err(|why| format!("{name}: {why}"))
}

fn as_text(value: &Value, key: &Key) -> Result<String, String> {
    match (key.kind, value) {
        (Kind::Number, Value::Integer(number)) => Ok(number.to_string()),
        (Kind::Switch, Value::Boolean(switch)) => Ok(switch.to_string()),
        (Kind::Text | Kind::List, Value::String(text)) => Ok(text.clone()),
        // Joined, such items would choose other keys than those that were named.
        (Kind::List, Value::Array(items))
            if key.name.ends_with("-prefixes")
                && items.iter().filter_map(Value::as_str).any(|it| it.is_empty() || it.contains(',')) =>
        {
            Err("an item is empty or has a comma; write \"*\" for all keys, and end a prefix before a comma".to_owned())
        }
        (Kind::List, Value::Array(items)) => join(items),
        (kind, _) => {
            let hint = match kind {
                Kind::Text | Kind::List => format!("; write it in quotes: {}", key.range),
                _ if value.is_str() => "; write it without quotes".to_owned(),
                _ => String::new(),
            };
            Err(format!("expected {}, found {}{hint}", expected(kind), value.type_str()))
        }
    }
}

fn join(items: &[Value]) -> Result<String, String> {
    let texts: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
    texts.map(|texts| texts.join(",")).ok_or_else(|| "expected an array of strings".to_owned())
}

fn expected(kind: Kind) -> &'static str {
    match kind {
        Kind::Number => "a whole number",
        Kind::Switch => "true or false",
        Kind::Text => "a string",
        Kind::List => "a string or an array of strings",
    }
}
