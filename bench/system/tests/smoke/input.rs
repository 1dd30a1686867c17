//! Files and values as people save and type them, given to the real programs.
#![allow(clippy::unwrap_used, reason = "helpers of tests")]

mod credentials;
mod settings;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec, token_hash};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::keys::Keys;
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::{self, binary};
use serde_json::json;

const TOKEN: &str = "an access token of more than 32 bytes";

/// Runs a command, which must end with `code`. Returns all that it printed.
#[track_caller]
fn exits(code: i32, command: &mut Command) -> String {
    command.stdin(Stdio::null()).exits(code).text()
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text:.2000}");
}

fn write_private(path: &Path, bytes: impl AsRef<[u8]>) {
    fs::write(path, bytes).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

/// A text as Windows PowerShell saves it.
fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn single() -> Spec {
    Spec { nodes: 1, ..Spec::default() }
}

#[test]
fn a_file_past_the_limit_is_refused_within_a_gigabyte_of_address_space() {
    let keys = Keys::temporary("leasehold").unwrap();
    let big = keys.path("big");
    write_private(&big, "");
    fs::File::options().write(true).open(&big).unwrap().set_len(4 << 30).unwrap();
    let node = "leaseholdd check-config --node-id 1 --data-dir data";
    let client = "leasehold --endpoints 127.0.0.1:1 ping";
    for line in [
        format!("{node} --config"),
        format!("{node} --permissions"),
        format!("{node} --secret-file"),
        format!("{node} --tls-cert node.pem --tls-key node-key.pem --tls-ca"),
        format!("{node} --tls-ca ca.pem --tls-key node-key.pem --tls-cert"),
        format!("{node} --tls-ca ca.pem --tls-cert node.pem --tls-key"),
        "leaseholdd cert show".to_owned(),
        format!("{client} --secret-file"),
        format!("{client} --access-token-file"),
        format!("{client} --ca"),
        format!("{client} --ca ca.pem --cert-key tests-key.pem --cert"),
        format!("{client} --ca ca.pem --cert tests.pem --cert-key"),
    ] {
        let (program, arguments) = line.split_once(' ').unwrap();
        for file in ["big", "/dev/zero", "/dev/stdin"] {
            let script = format!("ulimit -v 1000000; yes | \"$0\" {arguments} {file}");
            let mut shell = Command::new("sh");
            shell.args(["-c", &script]).arg(binary(program).unwrap()).current_dir(keys.path(""));
            let said = exits(2, &mut shell);
            assert_has(&said, &format!("{file}: the file is larger than the limit of 4 MiB"));
        }
    }
    let mut command = Command::new(binary("leaseholdd").unwrap());
    command.args(["cert", "show", "/dev/stdin"]).stdin(Stdio::piped());
    let drained = command.run();
    assert_has(&drained.stderr(), "the pipe is empty");
}

#[test]
fn times_lists_and_requests_are_read_as_people_write_them() {
    let _slot = process::beside_others();
    let cluster = Cluster::start(single()).unwrap();
    let lock = |code, option: &str, value: &str| {
        let mut command = cluster.command_line().unwrap();
        exits(code, command.args(["lock", "k", option, value, "--", "true"]))
    };
    for time in ["1m30s", "2min", "30 s", "1d", "0", "9223372036854775807ms"] {
        lock(0, "--wait", time);
    }
    assert_has(&lock(2, "--wait", "30"), "has no unit");
    assert_has(&lock(2, "--wait", "5M"), "no unit of time");
    for separator in [" ", ";", "\r\n"] {
        lock(0, "--endpoints", &format!("{0}{separator}{0}", cluster.endpoint(1)));
    }
    let mut command = cluster.command_line().unwrap();
    assert_has(&exits(0, command.args(["pipe", "--ttl", "0.5m 1.5s"])), "\"ttl_ms\":31500");

    let mut pipe = Pipe::start(&cluster, &[1]);
    pipe.send_raw("\u{feff}{\"id\":71,\"op\":\"acquire\",\"key\":\"k\",\"wait_ms\":5000.0}\r");
    assert_eq!(pipe.reply(71)["ok"], true);
    for inexact in [json!(0.5), json!(1.8e15)] {
        let refused = pipe.ask(json!({ "op": "release", "key": "k", "token": inexact }));
        assert_eq!(refused["error"], "malformed");
    }
    pipe.send_raw("{\0}\0");
    assert_has(&pipe.line().to_string(), "UTF-16");
}

#[test]
fn hidden_characters_reach_no_terminal_and_no_log() {
    let _slot = process::beside_others();
    let odd = "a\u{202e}\u{9b}\u{200b}\u{3164}\u{e0041}b";
    let escaped = r"a\u202e\u009b\u200b\u3164\udb40\udc41b";
    let rights = "lock = [\"*\"]\nforce = [\"*\"]\nadmin = true";
    let permissions = Some(format!("[ops]\ntoken-sha256 = \"{}\"\n{rights}", token_hash(TOKEN)));
    let cluster = Cluster::start(Spec { permissions, ..single() }).unwrap();
    let token = cluster.path().join("token");
    write_private(&token, TOKEN);
    let command = |arguments: &[&str]| {
        let mut command = cluster.command_line().unwrap();
        command.env("LEASEHOLD_ACCESS_TOKEN_FILE", &token).args(arguments);
        command
    };
    let assert_escaped = |text: &str| {
        assert_has(text, escaped);
        assert!(
            !text.contains(|letter: char| !letter.is_ascii() && odd.contains(letter)),
            "{text}"
        );
    };
    let mut pipe = Pipe::spawn(command(&["pipe", "--label", odd, "--ttl", "5m"]));
    assert_eq!(pipe.done(json!({ "op": "acquire", "key": odd, "value": odd }))["key"], odd);
    let verbs: [&[&str]; 5] =
        [&["ls"], &["ls", "--json"], &["get", odd], &["why", odd], &["sessions"]];
    for verb in verbs {
        assert_escaped(&exits(0, &mut command(verb)));
    }
    let requests = cluster.path().join("requests");
    fs::write(&requests, json!({ "id": 1, "op": "ls" }).to_string()).unwrap();
    let replies = command(&["pipe"]).stdin(fs::File::open(requests).unwrap()).run();
    assert_escaped(&String::from_utf8(replies.stdout).unwrap());

    exits(0, &mut command(&["force-release", odd, "--reason", odd, "--now"]));
    let forced = || {
        let log = cluster.log(1);
        let mut events = log.lines().filter_map(|line| serde_json::from_str(line).ok());
        events.find(|event: &serde_json::Value| event["event"] == "forced")
    };
    until("the audit trail has it", || forced().is_some());
    assert_eq!(forced().unwrap()["key"], odd);
    assert_escaped(&cluster.log(1));
}
