//! Subcommands, flags, environment variables, configuration keys, and the documented exit codes.

use std::fs;

use leasehold_harness::keys::Keys;

use crate::listing::{LAST_RELEASE, Listing};
use crate::run::{program, succeed};

/// Values that the help no longer lists: the command, the flag, today's name and the released one.
const ALIASES: [[&str; 4]; 1] = [["leaseholdd init", "--storage", "persistent", "lasting"]];

#[test]
fn subcommands_and_flags_remain() {
    let mut listing = Listing::default();
    add_command(&mut listing, "leasehold");
    add_command(&mut listing, "leaseholdd");
    add_command(&mut listing, "leasehold-grpc");
    // The help lists it as `bootstrap`. This fails unless the released name works too.
    add_command(&mut listing, "leaseholdd found");
    listing.add("leaseholdd", "subcommand found");
    listing.check("flags");
}

/// Adds what the help text of a command offers, and the same for its subcommands.
fn add_command(listing: &mut Listing, command: &str) {
    let help = succeed(program(&format!("{command} -h")));
    let usage = help.lines().find(|line| line.starts_with("Usage:")).expect("a usage line");
    let (mut heading, mut position) = ("", 0);
    for line in help.lines() {
        if !line.starts_with("  ") {
            heading = line;
            continue;
        }
        let (term, description) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
        let name = if term.starts_with('-') {
            add_flag(listing, command, term, usage)
        } else if heading == "Arguments:" {
            position += 1;
            let name = format!("argument {position}");
            listing.add(command, &name);
            if term.starts_with('[') {
                listing.add(command, format!("{name} is optional"));
            }
            name
        } else if heading == "Exit codes:" {
            listing.add(command, format!("exit code {}", term.split(' ').next().unwrap_or(term)));
            continue;
        } else {
            if usage.contains("<COMMAND>") && term != "help" {
                listing.add(command, format!("subcommand {term}"));
                add_command(listing, &format!("{command} {term}"));
            }
            continue;
        };
        for kind in ["env", "default", "possible values"] {
            let values = note(description, kind).into_iter().flat_map(|note| note.split(", "));
            // Some defaults are explained in words, which may change.
            for value in values.filter(|value| kind != "default" || is_literal(description, value))
            {
                listing.add(command, format!("{name} {kind}: {value}"));
                for [.., alias] in ALIASES.iter().filter(|it| it[..3] == [command, &name, value]) {
                    let accepts = |word: &str| {
                        program(&format!("{command} {name} {word} -h"))
                            .output()
                            .expect("it runs")
                            .status
                            .success()
                    };
                    assert!(accepts(alias) && !accepts("unknown"), "{name} {alias}");
                    listing.add(command, format!("{name} {kind}: {alias}"));
                }
            }
        }
    }
}

/// Adds a flag such as `-y, --yes` or `--ttl <TIME>`, and returns its long name.
fn add_flag(listing: &mut Listing, command: &str, term: &str, usage: &str) -> String {
    let (short, long) = match term.split_once(", --") {
        Some((short, _)) => (Some(short), &term[short.len() + 2..]),
        None => (None, term),
    };
    let (name, value) = long.split_once(' ').unwrap_or((long, ""));
    if let Some(short) = short {
        listing.add(command, format!("{name} is also {short}"));
    }
    if !value.is_empty() {
        listing.add(command, format!("{name} takes a value"));
    }
    if !value.starts_with('<') {
        listing.add(command, format!("{name} needs no value"));
    }
    if !usage.split(' ').any(|word| word == name) {
        listing.add(command, format!("{name} is optional"));
    }
    name.to_owned()
}

/// Returns the text of a note such as `[env: NAME]`.
fn note<'a>(description: &'a str, kind: &str) -> Option<&'a str> {
    let (_, rest) = description.split_once(&format!("[{kind}: "))?;
    Some(rest.split_once(']')?.0)
}

fn is_literal(description: &str, default: &str) -> bool {
    note(description, "default") == Some(default) && !default.contains([' ', '`'])
}

#[test]
fn configuration_keys_remain() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let keys = Keys::create(dir.path(), "golden").expect("certificates");
    keys.make(&["secret"]).expect("a secret");
    fs::rename(keys.path("secret"), keys.path("previous-secret")).expect("a file");
    keys.make(&["secret"]).expect("another secret");
    fs::write(dir.path().join("permissions.toml"), "[ops]\nadmin = true\n").expect("a file");
    fs::create_dir(dir.path().join("backups")).expect("a directory");
    let mut command = program("leaseholdd check-config --config");
    command.arg(crate::golden().join(LAST_RELEASE).join("interface/config.toml"));
    command.current_dir(&dir);
    succeed(command);
}

/// Covers the codes that `nodes` cannot provoke. The page is generated from the server's table.
#[test]
fn documented_exit_codes_of_the_server_remain() {
    let page = include_str!("../../../../docs/reference/configuration.md");
    let mut listing = Listing::default();
    for row in page.lines() {
        if let ["", code, name, ..] = row.split('|').map(str::trim).collect::<Vec<_>>()[..]
            && code.parse::<u8>().is_ok()
        {
            listing.add("leaseholdd", format!("exit code {code}: {name}"));
        }
    }
    listing.check("server-exit-codes");
}
