//! The verbs, flags and pipe requests of release f5a26d6 that have other names now.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::{Value, json};

use super::{TestServer, announcing, eventually, pids, program, run, start_pipe, text};

fn ask_to_yield(server: &TestServer, key: &str) {
    let output = run(server, &["yield", key, "--reason", "a deploy", "--within", "2s"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
}

/// The names of the events in lines of JSON.
fn events(lines: &[u8]) -> Vec<Value> {
    let event = |line| serde_json::from_str::<Value>(line).expect("JSON")["event"].take();
    text(lines).lines().map(event).collect()
}

#[test]
fn lock_with_yields_ends_its_command_on_request() {
    let server = TestServer::start();
    let (_dir, script, file) = announcing("wait");
    let script = format!("trap 'exit 9' TERM; {script}");
    let mut lock = program(&server);
    lock.args(["lock", "k", "--yields", "--json", "--", "sh", "-c", &script]);
    let lock = lock.stderr(Stdio::piped()).spawn().expect("it runs");
    pids(&file);
    ask_to_yield(&server, "k");
    let output = lock.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(9), "{output:?}");
    assert!(text(&output.stderr).contains(r#""event":"yield""#), "{output:?}");
}

#[test]
fn elect_with_yields_resigns_on_request() {
    let server = TestServer::start();
    let mut elect = program(&server);
    elect.args(["elect", "e", "v", "--yields", "--json"]);
    let elect = elect.stdout(Stdio::piped()).spawn().expect("it runs");
    eventually("it leads", || server.tokens("e").len() == 1);
    ask_to_yield(&server, "e");
    let output = elect.wait_with_output().expect("it ends");
    assert_eq!(events(&output.stdout), ["elected", "yield", "resigned"], "{output:?}");
}

#[test]
fn pipe_reports_yield_events_to_acquires_with_yields() {
    let server = TestServer::start();
    let mut pipe = start_pipe(&server, &[]);
    let acquires = [
        ("a", json!({"op": "acquire", "key": "a"})),
        ("b", json!({"op": "acquire_all", "keys": ["b"]})),
        ("c", json!({"op": "acquire_each", "keys": ["c"]})),
        ("d", json!({"op": "campaign", "name": "d", "value": "v"})),
    ];
    for (key, mut acquire) in acquires {
        (acquire["id"], acquire["yields"]) = (json!(1), json!(true));
        pipe.send(acquire.clone());
        assert_eq!(pipe.reply(1)["ok"], true, "{acquire}");
        pipe.send(json!({"id": 2, "op": "yield", "key": key, "why": "w", "within_ms": 5}));
        assert_eq!(pipe.reply(2)["ok"], true, "{acquire}");
        let event = pipe.until("the event", |line| line["why"] == "w");
        assert_eq!((&event["event"], &event["key"]), (&json!("yield"), &json!(key)));
    }
    pipe.end();
}

#[test]
fn show_place_writes_lines_without_a_terminal() {
    let server = TestServer::start();
    let mut holder = start_pipe(&server, &["--label", "holder"]);
    let token = holder.ask(json!({"id": 1, "op": "acquire", "key": "k"}))["token"].clone();
    let mut lock = program(&server);
    lock.args(["lock", "k", "--show-place", "--wait", "20s", "--", "true"]);
    let mut lock = lock.stderr(Stdio::piped()).spawn().expect("it runs");
    let mut lines = BufReader::new(lock.stderr.take().expect("piped")).lines();
    assert_eq!(
        lines.next().expect("a line").expect("text"),
        format!("leasehold: waits, 0 before it of 1 in all; holder holds it, token {token}")
    );
    holder.end();
    assert_eq!(lock.wait().expect("it ends").code(), Some(0));
}

#[test]
fn help_hides_deprecated_names() {
    let server = TestServer::start();
    for arguments in [&["--help"][..], &["lock", "--help"], &["elect", "--help"]] {
        let help = text(&run(&server, arguments).stdout);
        assert!(help.contains("Usage:"), "{help}");
        assert!(!help.contains("yield") && !help.contains("show-place"), "{help}");
    }
}
