//! One version's command line against the nodes of the other.

use leasehold_harness::command::{Printed as _, Run as _};
use serde_json::json;

use crate::rig::Rig;
use crate::version::Version;

/// Arguments, and a text that the output must contain.
const COMMANDS: [(&str, &str); 18] = [
    ("status --wait-healthy", r#""health":"healthy""#),
    ("ping", "rtt_us"),
    ("whoami", "identity"),
    ("member list", r#""standing":"voter""#),
    ("get long/old", r#""value":"kept""#),
    ("get long/new --stale", r#""waiters_total":2"#),
    ("ls long/", "long/new"),
    ("sessions", r#""ttl_ms":10000"#),
    ("lock one --also two -- echo ran", "ran"),
    ("lock one --shared -- echo ran", "ran"),
    ("lock pool --permits 1 --of 2 -- echo ran", "ran"),
    ("elect chief me -- echo ran", "ran"),
    ("observe long/old --once", r#""value":"kept""#),
    ("set-limit pool 3", r#""limit":3"#),
    ("request-release pool --reason upgrade", r#""ok":true"#),
    ("force-release pool --reason upgrade --now", r#""passed_on":true"#),
    ("backup create backup", "last_token"),
    ("backup verify backup", "last_token"),
];

/// The node that answers collects the figures from nodes of both versions.
pub(crate) fn assert_all_nodes_report_their_clients(rig: &mut Rig) {
    for version in Version::BOTH {
        let mut command = rig.command_line(version);
        let text = command.args(["top", "--by", "client", "--once"]).succeeds().text();
        assert!(!text.contains("older than") && !text.contains("too old"), "{text}");
    }
}

pub(crate) fn run_all(rig: &mut Rig, version: Version) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut holder = rig.pipe(version);
    holder.done(json!({ "op": "acquire", "key": "pool", "permits": 1, "limit": 2 }));
    for (args, expected) in COMMANDS {
        let mut command = rig.command_line(version);
        command.arg("--json").args(args.split(' ')).current_dir(&dir);
        let output = command.output().expect("it starts");
        let is_right = String::from_utf8_lossy(&output.stdout).contains(expected);
        assert!(output.status.success() && is_right, "{version:?} leasehold {args}: {output:?}");
    }
}
