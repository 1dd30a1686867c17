//! Edits the text of a TOML file, and keeps its comments and layout.

use leasehold_input::text::line_at;
use toml::{Table, Value};
use toml_edit::{Decor, DocumentMut, Item, RawString, TableLike};

pub(super) fn parse(text: &str) -> Result<Table, String> {
    let text = line_feeds(text);
    text.parse().map_err(|error: toml::de::Error| {
        let at = error.span().unwrap_or_default().start;
        let why = leasehold_input::toml::explain(&text, at, error.message());
        format!("line {}: {why}", line_at(&text, at))
    })
}

/// Returns a text whose lines end with LF, instead of CRLF or CR.
pub(super) fn line_feeds(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Lets `change` see and write only LF. The result has CRLF if every line had it.
pub(super) fn lines(
    text: &str,
    change: impl FnOnce(&str) -> Result<String, String>,
) -> Result<String, String> {
    let old = line_feeds(text);
    let new = change(&old)?;
    if new == old {
        return Ok(text.to_owned());
    }
    let has_crlf = text.contains('\r') && old.replace('\n', "\r\n") == text;
    Ok(if has_crlf { new.replace('\n', "\r\n") } else { new })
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
    let (values, mut document) = (parse(text)?, document(text)?);
    let table = table(&mut document, section)?;
    // `node_id` is `node-id`.
    let spelled = table.iter().map(|(name, _)| name).find(|name| name.replace('_', "-") == key);
    let key = spelled.unwrap_or(key).to_owned();
    let old = section.map_or_else(|| values.get(&key), |name| values[name].get(&key));
    match value {
        _ if old == value.as_ref() => return Ok(text.to_owned()),
        Some(value) => put(table, &key, value.to_string().parse().expect("it is written as TOML")),
        None => remove(&mut document, section, &key)?,
    }
    Ok(document.to_string())
}

/// Removes a section, if it exists.
pub(super) fn remove_section(text: &str, name: &str) -> Result<String, String> {
    let mut document = document(text)?;
    remove(&mut document, None, name)?;
    Ok(document.to_string())
}

fn document(text: &str) -> Result<DocumentMut, String> {
    // Not `Display`, which quotes a line that may hold a secret.
    text.parse().map_err(|error: toml_edit::TomlError| error.message().to_owned())
}

fn table<'a>(
    document: &'a mut DocumentMut,
    section: Option<&str>,
) -> Result<&'a mut dyn TableLike, String> {
    let Some(name) = section else { return Ok(document.as_table_mut()) };
    let table = document.get_mut(name).and_then(Item::as_table_like_mut);
    table.ok_or_else(|| format!("there is no section [{name}]"))
}

/// Sets a value. The comments within the list that it replaces move above its key.
fn put(table: &mut dyn TableLike, key: &str, mut new: toml_edit::Value) {
    let Some((mut key, Item::Value(old))) = table.get_key_value_mut(key) else {
        table.insert(key, Item::Value(new));
        return;
    };
    if let Some(list) = old.as_array() {
        let gaps = list.iter().flat_map(|item| [item.decor().prefix(), item.decor().suffix()]);
        let lines = gaps.chain([Some(list.trailing())]).flat_map(|gap| raw(gap).lines());
        let mut above = raw(key.leaf_decor().prefix()).to_owned();
        for comment in lines.map(str::trim).filter(|line| !line.is_empty()) {
            above.extend([comment, "\n"]);
        }
        key.leaf_decor_mut().set_prefix(above);
    }
    *new.decor_mut() = old.decor().clone();
    *old = new;
}

/// Removes a key or a section. The comments above it stay, as part of whatever follows.
fn remove(document: &mut DocumentMut, section: Option<&str>, key: &str) -> Result<(), String> {
    let header = document.get(section.unwrap_or(key)).and_then(Item::as_table);
    let position = header.and_then(toml_edit::Table::position);
    let table = table(document, section)?;
    let comments = comments_above(table, key).unwrap_or_default();
    let next = table.iter().skip_while(|(name, _)| *name != key).nth(1);
    let next = next.filter(|(_, item)| item.is_value()).map(|(name, _)| name.to_owned());
    table.remove(key);
    let prepend = |decor: &mut Decor| {
        decor.set_prefix(format!("{comments}{}", raw(decor.prefix())));
    };
    if let Some(mut next) = next.and_then(|name| table.key_mut(&name)) {
        prepend(next.leaf_decor_mut());
        return Ok(());
    }
    let next = (document.iter_mut().filter_map(|(_, item)| item.as_table_mut()))
        .find(|section| !section.is_dotted() && section.position() > position);
    if let Some(section) = next {
        prepend(section.decor_mut());
    } else {
        let trailing = format!("{comments}{}", raw(Some(document.trailing())));
        document.set_trailing(trailing);
    }
    Ok(())
}

/// Returns the lines above a key or a header, up to the last comment.
fn comments_above(table: &dyn TableLike, key: &str) -> Option<String> {
    let decor = match table.get_key_value(key)? {
        (_, Item::Table(dotted)) if dotted.is_dotted() => {
            return comments_above(dotted, dotted.iter().next()?.0);
        }
        (_, Item::Table(section)) => section.decor(),
        (key, _) => key.leaf_decor(),
    };
    let above = raw(decor.prefix()).trim_end();
    (!above.is_empty()).then(|| format!("{above}\n"))
}

fn raw(gap: Option<&RawString>) -> &str {
    gap.and_then(RawString::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_comments_above_what_is_removed_stay_in_their_place() {
        let text = "[a]\n# 1\nx = 1\n# 2\ny = 2\n\n# 3\n[b]\n# 4\nx = 1\n# 5\n";
        for (section, key, line) in
            [("a", "x", "x = 1\n# 2"), ("a", "y", "y = 2\n\n# 3"), ("b", "x", "x = 1\n# 5")]
        {
            let expected = text.replace(line, line.split_once('\n').unwrap().1);
            assert_eq!(set(text, Some(section), key, None).unwrap(), expected);
        }
        assert_eq!(remove_section(text, "b").unwrap(), "[a]\n# 1\nx = 1\n# 2\ny = 2\n\n# 3\n# 5\n");
    }

    #[test]
    fn sections_need_no_header() {
        for text in ["# 1\na = { x = 1 }\n[b]\n", "# 1\na.x = 1\n[b]\n"] {
            let edited = set(text, Some("a"), "y", Some(2.into())).unwrap();
            assert_eq!(parse(&edited), parse("[a]\nx = 1\ny = 2\n[b]"));
            assert_eq!(remove_section(&edited, "a").unwrap(), "# 1\n[b]\n");
        }
    }

    #[test]
    fn only_consistent_crlf_is_kept() {
        let add = |text| lines(text, |old| set(old, None, "c", Some(3.into()))).unwrap();
        assert_eq!(add("a = 1\r\nb = 2\r\n"), "a = 1\r\nb = 2\r\nc = 3\r\n");
        for text in ["a = 1\rb = 2\r", "a = 1\r\nb = 2\n", "\u{feff}a = 1\nb = 2"] {
            assert_eq!(add(text), "a = 1\nb = 2\nc = 3\n");
        }
    }
}
