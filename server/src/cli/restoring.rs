//! The commands for a cluster that has lost its data. `restore` and `recover` take the arguments of `start`,
//! which describe the new node, and the source from which its cluster is restored.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Command};
use leasehold_input::duration;

use super::{config_args, path_parser};
use crate::restore::{Request, Salvage, Source};

/// Returns the `restore` command.
pub(super) fn restore() -> Command {
    let from = Arg::new("from")
        .long("from")
        .value_name("FILE")
        .required(true)
        .value_parser(path_parser())
        .help("Backup file to restore");
    Command::new("restore")
        .about("Restore a backup on the node with the lowest id; see docs/operate/restore.md")
        .arg(from)
        .args(waiting())
        .args(config_args())
}

fn from_data() -> Arg {
    Arg::new("from-data")
        .long("from-data")
        .value_name("DIR")
        .required(true)
        .value_parser(path_parser())
        .help("Data directory of a surviving node, which is left unchanged")
}

/// Returns the `salvage` command.
pub(super) fn salvage() -> Command {
    let to = Arg::new("to")
        .long("to")
        .value_name("FILE")
        .required(true)
        .value_parser(path_parser())
        .help("Backup file to create, or - for standard output");
    Command::new("salvage")
        .about(
            "Turn the data directory of a stopped node into a backup; see docs/operate/restore.md",
        )
        .args([from_data(), to])
}

/// Returns the request that the arguments of `salvage` describe.
pub(super) fn salvage_request(matches: &ArgMatches) -> Salvage {
    let path = |name| matches.get_one::<PathBuf>(name).expect("it is required").clone();
    Salvage { from: path("from-data"), to: path("to") }
}

/// Returns the `recover` command.
pub(super) fn recover() -> Command {
    let force = Arg::new("force-from-one-node")
        .long("force-from-one-node")
        .required(true)
        .action(ArgAction::SetTrue)
        .help("Confirm that the lost nodes will never return, and that changes stored only on them are lost");
    Command::new("recover")
        .about(
            "Salvage and restore in one step, without a backup file; see docs/operate/restore.md",
        )
        .arg(force)
        .arg(from_data())
        .args(waiting())
        .args(config_args())
}

/// What the operator knows of the old cluster, so that the new one need not wait as long.
fn waiting() -> [Arg; 2] {
    [
        (
            "old-cluster-silent-for",
            "How long the old cluster has answered no client, such as 10m; shortens the wait for \
                the first grant by that time",
        ),
        (
            "longest-ttl",
            "Longest TTL that any client of the old cluster has used, such as 30s; shortens the \
                wait for the first grant to that time",
        ),
    ]
    .map(|(name, help)| {
        Arg::new(name).long(name).value_name("TIME").value_parser(duration::parse).help(help)
    })
}

/// Returns the request that the arguments describe.
pub(super) fn request(verb: &str, matches: &ArgMatches) -> Request {
    let path =
        |name| -> PathBuf { matches.get_one::<PathBuf>(name).expect("it is required").clone() };
    let source = match verb {
        "restore" => Source::Backup(path("from")),
        _ => Source::Survivor(path("from-data")),
    };
    let silent_for = matches.get_one("old-cluster-silent-for").copied().unwrap_or_default();
    let longest_ttl = matches.get_one("longest-ttl").copied();
    Request { source, silent_for, longest_ttl }
}

/// `leaseholdd bootstrap`.
pub(super) fn bootstrap() -> Command {
    Command::new("bootstrap").alias("found")
        .about("Let a majority of empty nodes start the next cluster; see docs/operate/restore.md")
        .before_help(
            "Run this on one empty node, and only if no volume can be mounted again: it ends the old cluster for \
             good. It needs keep-dir, and reads the configuration as doctor does.",
        )
        .args(config_args())
}
