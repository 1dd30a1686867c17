//! Edits the text of a TOML file, and keeps its comments and layout.
//!
//! Each result is parsed again and compared with what was intended, so an unusual layout leads to an
//! error and never to other settings.

use std::ops::Range;

use leasehold_input::text::line_at;
use toml::de::DeTable;
use toml::{Table, Value};

pub(super) fn parse(text: &str) -> Result<Table, String> {
    text.parse().map_err(|error| explain(text, &error))
}

fn explain(text: &str, error: &toml::de::Error) -> String {
    let at = error.span().unwrap_or_default().start;
    let why = leasehold_input::toml::explain(text, at, error.message());
    format!("line {}: {why}", line_at(text, at))
}

/// Returns the strings of a value that is a string or a list of them.
pub(super) fn strings(value: Option<&Value>) -> Vec<&str> {
    match value {
        Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).collect(),
        _ => value.and_then(Value::as_str).into_iter().collect(),
    }
}

/// Sets or removes a key, in a section or at the top of the file.
pub(super) fn set(
    text: &str,
    section: Option<&str>,
    key: &str,
    value: Option<Value>,
) -> Result<String, String> {
    let mut intended = parse(text)?;
    let document = DeTable::parse(text).map_err(|error| explain(text, &error))?.into_inner();
    let (values, spans, header_end) = match section {
        None => (&mut intended, &document, 0),
        Some(name) => {
            let missing = || format!("there is no section [{name}]");
            let header = document.get(name).ok_or_else(missing)?;
            let values = intended.get_mut(name).and_then(Value::as_table_mut);
            let spans = header.get_ref().as_table().ok_or_else(missing)?;
            (values.ok_or_else(missing)?, spans, header.span().end)
        }
    };
    // `node_id` is `node-id`.
    let old = spans.iter().find(|(name, _)| name.get_ref().replace('_', "-") == key);
    let key = old.map_or_else(|| key.to_owned(), |(name, _)| name.get_ref().to_string());
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let mut edited = text.to_owned();
    match (old, &value) {
        _ if values.get(&key) == value.as_ref() => return Ok(edited),
        (Some((name, old)), Some(value)) => {
            edited.replace_range(old.span(), &value.to_string());
            // The comments within a list move above its key.
            let lines = text[old.span()].lines().filter(|_| old.get_ref().is_array());
            for comment in lines.rev().filter_map(|line| line.find('#').map(|at| &line[at..])) {
                edited.insert_str(name.span().start, &format!("{comment}{newline}"));
            }
        }
        (Some((name, old)), None) => cut(&mut edited, name.span().start..old.span().end),
        (None, Some(value)) => {
            let last = spans.values().map(|value| value.span().end).max();
            let at = line_end(text, last.unwrap_or(header_end));
            let before = if text[..at].ends_with('\n') { "" } else { newline };
            edited.insert_str(at, &format!("{before}{key} = {value}{newline}"));
        }
        (None, None) => {}
    }
    match value {
        Some(value) => values.insert(key, value),
        None => values.remove(&key),
    };
    checked(edited, &intended)
}

/// Removes a section, if it exists, from its header to its last value.
pub(super) fn remove_section(text: &str, name: &str) -> Result<String, String> {
    let (mut intended, mut edited) = (parse(text)?, text.to_owned());
    let document = DeTable::parse(text).map_err(|error| explain(text, &error))?.into_inner();
    if let Some(header) = document.get(name) {
        let values = header.get_ref().as_table().into_iter().flat_map(DeTable::values);
        let end = values.map(|value| value.span().end).max().unwrap_or(header.span().end);
        let before = &text[..header.span().start];
        let start = before.len() - usize::from(before.ends_with("\n\n"));
        cut(&mut edited, start..end);
    }
    intended.remove(name);
    checked(edited, &intended)
}

/// Removes a range, and the rest of its last line.
fn cut(text: &mut String, range: Range<usize>) {
    let end = line_end(text, range.end);
    text.replace_range(range.start..end, "");
}

fn line_end(text: &str, at: usize) -> usize {
    text[at..].find('\n').map_or(text.len(), |length| at + length + 1)
}

fn checked(edited: String, intended: &Table) -> Result<String, String> {
    if parse(&edited).is_ok_and(|found| found == *intended) {
        return Ok(edited);
    }
    Err("cannot edit this layout; use [NAME] headers, and one key on each line".to_owned())
}
