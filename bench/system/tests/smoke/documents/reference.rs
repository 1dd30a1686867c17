//! Generates the reference pages from what the code knows, and checks that they are current.

use std::fmt::Write as _;
use std::process::Command;

use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::{documents, process};
use leasehold_protocol::error::ErrorCode;
use leasehold_server::config::{Fallback, KEYS, Key, Kind, Scope};
use leasehold_server::exit::Exit;

/// Separates a page's introduction from its generated part.
const MARK: &str =
    "<!-- The rest is generated: UPDATE=1 cargo test --workspace --test smoke reference -->\n";

/// Compares the generated part of a page, or rewrites it if `UPDATE` is set.
fn check(name: &str, generated: &str) {
    let path = documents::root().join("docs/reference").join(name);
    let page = std::fs::read_to_string(&path).expect("the page exists");
    let (introduction, present) = page.split_once(MARK).expect("the page has the mark");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, [introduction, MARK, generated].concat()).expect("writable");
    } else {
        assert!(present == generated, "{name} is stale: run this test with UPDATE=1");
    }
}

#[test]
fn the_commands_are_current() {
    for program in ["leasehold", "leaseholdd", "leasehold-grpc"] {
        check(&format!("commands/{program}.md"), &help_sections(&[program]));
    }
}

/// Returns the help of a command and of all its subcommands.
fn help_sections(words: &[&str]) -> String {
    let mut command = Command::new(process::binary(words[0]).expect("it is built"));
    let help = command.args(&words[1..]).arg("--help").env_clear().succeeds().stdout();
    let name = words.join(" ");
    assert!(!help.contains("]("), "the help of `{name}` has a Markdown link");

    // What many commands share is shown only once, and the configuration keys have their own page.
    let repeats_keys = help.contains("--config <FILE>");
    let is_key = |line: &str| KEYS.iter().any(|key| line.contains(&format!("  --{} ", key.name)));
    let is_shared = |text: &str| {
        let starts =
            ["Options of every command:", "For configuration keys", "-h, --help", "help  "];
        words.len() > 1 && starts.iter().any(|start| text.trim_start().starts_with(start))
    };
    let own = help.split("\n\n").filter(|part| !is_shared(part)).collect::<Vec<_>>().join("\n\n");
    let lines = own.lines().filter(|line| !(is_shared(line) || repeats_keys && is_key(line)));
    let text = lines.map(wrapped).collect::<String>().replace("Options:\n\n", "");
    let text = text.trim_end().trim_end_matches("Options:").trim_end();
    let mut sections = format!("\n## `{name}`\n\n```text\n{text}\n```\n");

    if let Some((_, rest)) = help.split_once("<COMMAND>\n") {
        let lines = rest.lines().take_while(|line| !line.starts_with("Options"));
        let verbs = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        for verb in verbs.filter(|verb| *verb != "help") {
            sections += &help_sections(&[words, &[verb]].concat());
        }
    }
    sections
}

/// Wraps a line of help within its last column.
fn wrapped(line: &str) -> String {
    const WIDTH: usize = 100;
    let indent = line.trim_end().rfind("  ").map_or(0, |at| at + 2);
    let (mut text, mut column) = (line[..indent].to_owned(), indent);
    for word in line[indent..].split_inclusive(' ') {
        if column + word.len() > WIDTH {
            (text, column) = (format!("{}\n{:indent$}", text.trim_end(), ""), indent);
        }
        text += word;
        column += word.len();
    }
    format!("{}\n", text.trim_end())
}

#[test]
fn the_configuration_is_current() {
    let mut page = String::new();
    for (scope, title) in [(Scope::Cluster, "Cluster keys"), (Scope::Process, "Node keys")] {
        writeln!(page, "\n## {title}").unwrap();
        page.extend(KEYS.iter().filter(|key| key.scope == scope).map(key_section));
    }
    page += "\n## Exit codes\n\n| Code | Name | Meaning |\n|---|---|---|\n";
    for exit in Exit::ALL {
        writeln!(page, "| {} | {} | {} |", exit.code(), exit.name(), exit.meaning()).unwrap();
    }
    check("configuration.md", &page);
}

fn key_section(key: &Key) -> String {
    let Key { name, summary, details, unit, .. } = key;
    let kind = match key.kind {
        Kind::Number => "integer",
        Kind::Switch => "boolean",
        Kind::Text => "string",
        Kind::List => "array of strings, or a comma-separated string",
    };
    let unit = if unit.is_empty() { String::new() } else { format!(" ({unit})") };
    let range = key.range.replace("..=", " to ");
    let fallback = match key.fallback {
        Fallback::Required => "Required".to_owned(),
        Fallback::Unset(text) => format!("If unset: {text}"),
        Fallback::Value(value) => format!("Default: `{value}`"),
    };
    let facts = format!("- Type: {kind}{unit}\n- Allowed: {range}\n- {fallback}");
    format!("\n### `{name}`\n\n{summary}. {details}\n\n{facts}\n")
}

#[test]
fn the_metrics_are_current() {
    let head = "\n| Name | Type | Labels | Meaning |\n|---|---|---|---|\n";
    check("metrics.md", &(head.to_owned() + &leasehold_server::admin::catalogue()));
}

#[test]
fn the_errors_are_current() {
    let titles = ["Connection", "Invalid input", "Refused", "Unavailable", "Internal"];
    let mut page = String::new();
    for group in ErrorCode::ALL.chunk_by(|one, other| one.0 / 100 == other.0 / 100) {
        writeln!(page, "\n## {}\n", titles[usize::from(group[0].0 / 100 - 1)]).unwrap();
        page += "| Code | Name | Class | Meaning |\n|---|---|---|---|\n";
        for code in group {
            let (name, class, text) = (code.name(), code.class().name(), code.text());
            writeln!(page, "| {} | `{name}` | {class} | {text} |", code.0).unwrap();
        }
    }
    check("errors.md", &page);
}
