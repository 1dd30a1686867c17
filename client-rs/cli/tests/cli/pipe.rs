//! `pipe`: its requests, replies and events.

use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use super::*;

#[test]
fn pipe_answers_what_is_open_when_its_input_ends() {
    let server = TestServer::start();
    let mut holder = start_pipe(&server, &[]);
    holder.done(json!({"id": 1, "op": "acquire", "key": "k"}));
    let mut pipe = program(&server)
        .args(["pipe", "--ttl", "600s"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("it runs");
    let mut input = pipe.stdin.take().expect("piped");
    let requests = [
        json!({"id": 1, "op": "get", "key": "k"}),
        json!({"id": 2, "op": "acquire", "key": "k"}),
        json!({"id": 3, "op": "acquire", "key": "k", "wait_ms": 0}),
        json!({"id": 4, "op": "watch", "from": "state", "key": "k"}),
    ];
    input.write_all(requests.map(|request| format!("{request}\n")).concat().as_bytes()).unwrap();
    drop(input);
    let output = pipe.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let lines: Vec<Value> = text(&output.stdout)
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect();
    let reply = |id: u64| lines.iter().find(|line| line["id"] == id).expect("answered");
    assert_eq!(reply(1)["holders"].as_array().map(Vec::len), Some(1));
    assert_eq!(
        (&reply(2)["error"], &reply(4)["error"]),
        (&json!("cancelled"), &json!("cancelled"))
    );
    assert_eq!(reply(3)["ok"], false);
    assert_eq!(server.waiters("k"), 0);
    holder.end();
}

#[test]
fn a_pipe_that_nobody_reads_ends_by_a_signal_after_its_input_has_ended() {
    let server = TestServer::start();
    let mut pipe = program(&server)
        .arg("pipe")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("it runs");
    let mut input = pipe.stdin.take().expect("piped");
    let value = "v".repeat(4_000);
    writeln!(input, "{}", json!({"id": 0, "op": "acquire", "key": "k", "value": value})).unwrap();
    eventually("it holds", || server.tokens("k").len() == 1);
    // Their replies are larger than the pipe's buffer.
    for id in 1..100 {
        writeln!(input, "{}", json!({"id": id, "op": "get", "key": "k"})).unwrap();
    }
    drop(input);
    eventually("all is given back", || server.leases() == 0);
    signal(&pipe, Signal::TERM);
    let mut status = None;
    eventually("it ends", || {
        status = pipe.try_wait().expect("it is a child");
        status.is_some()
    });
    assert_eq!(status.and_then(|status| status.code()), Some(128 + 15));
}

#[test]
fn pipe_serves_many_locks_and_a_wait_holds_nothing_up() {
    let server = TestServer::start();
    let mut holder = start_pipe(&server, &[]);
    let granted = holder.ask(json!({"id": 1, "op": "acquire", "key": "a", "wait_ms": 0}));
    assert_eq!((&granted["ok"], &granted["key"]), (&json!(true), &json!("a")));
    assert!(granted["remaining_ms"].as_u64().expect("a number") > 5_000);

    let mut pipe = start_pipe(&server, &[]);
    pipe.send(json!({"id": 1, "op": "acquire", "key": "a"}));
    eventually("it waits", || server.waiters("a") == 1);
    let second = pipe.ask(json!({"id": 2, "op": "acquire", "key": "b", "value": "x"}));
    let read = pipe.ask(json!({"id": 3, "op": "get", "key": "b"}));
    assert_eq!(read["holders"][0]["token"], second["token"]);
    let remaining = pipe.ask(json!({"id": 4, "op": "remaining", "key": "b"}));
    assert_eq!((&remaining["state"], &remaining["ok"]), (&json!("held"), &json!(true)));
    let refused = pipe.ask(json!({"id": 5, "op": "release", "key": "b", "token": 1}));
    assert_eq!(
        (&refused["error"], &refused["class"]),
        (&json!("not_owner"), &json!("not_applied"))
    );
    pipe.done(json!({"id": 6, "op": "release", "key": "b", "token": second["token"]}));
    pipe.send_raw(r#"{"id": "six", "op": "acquire", "key": "a", "wait_ms": 0}"#);
    assert_eq!(pipe.until("a reply", |line| line["id"] == "six")["error"], "already_queued");

    holder.done(json!({"id": 2, "op": "release", "key": "a"}));
    let next = pipe.reply(1);
    assert!(next["token"].as_u64() > granted["token"].as_u64());
    pipe.end();
    holder.end();
    assert_eq!(server.leases(), 0, "both sessions were closed");
}

#[test]
fn pipe_cancels_renews_and_tells_of_losses() {
    let server = TestServer::start();
    let mut holder = start_pipe(&server, &["--ttl", "60s"]);
    holder.done(json!({"id": 1, "op": "acquire", "key": "a"}));
    holder.done(json!({"id": 2, "op": "acquire", "key": "own", "ttl_ms": 60_000}));
    holder.send(json!({"id": 3, "op": "renew", "key": "own"}));
    assert!(holder.reply(3)["remaining_ms"].as_u64().expect("a number") > 54_000);

    // A renewal has a sixth of the TTL to fail, or the cause of the risk is "late".
    let mut pipe = start_pipe(&server, &["--ttl", "6s"]);
    pipe.send(json!({"id": 1, "op": "acquire", "key": "a"}));
    eventually("it waits", || server.waiters("a") == 1);
    pipe.send(json!({"id": 2, "op": "cancel", "target": 1}));
    assert_eq!(pipe.reply(1)["error"], "cancelled");
    assert_eq!(pipe.reply(2)["ok"], true);
    eventually("it left", || server.waiters("a") == 0);
    assert_eq!(pipe.ask(json!({"id": 3, "op": "cancel", "target": 1}))["error"], "not_queued");

    let token = pipe.ask(json!({"id": 4, "op": "acquire", "key": "b"}))["token"].clone();
    server.down(true);
    let risk = pipe.news("at_risk");
    assert_eq!((&risk["key"], &risk["token"]), (&json!("b"), &token));
    assert_eq!(risk["cause"], "unreachable");
    let lost = pipe.news("lost");
    assert_eq!(
        (&lost["key"], &lost["token"], &lost["cause"]),
        (&json!("b"), &token, &json!("expired"))
    );
    let remaining = pipe.ask(json!({"id": 5, "op": "remaining", "key": "b"}));
    assert_eq!((&remaining["state"], &remaining["remaining_ms"]), (&json!("lost"), &json!(0)));
    server.down(false);
    pipe.send(json!({"id": 6, "op": "acquire", "key": "b"}));
    assert!(pipe.reply(6)["token"].as_u64() > token.as_u64());
    pipe.end();
    holder.end();
    assert!(server.tokens("a").is_empty());
    assert!(server.tokens("own").is_empty(), "an own lease is given back too");
}

#[test]
fn pipe_answers_what_it_does_not_understand_and_goes_on() {
    let server = TestServer::start();
    let mut pipe = start_pipe(&server, &[]);
    pipe.send_raw("this is not JSON");
    let misread = pipe.line();
    assert_eq!((&misread["id"], &misread["error"]), (&Value::Null, &json!("malformed")));
    pipe.send_raw(&format!("{{\"id\":1,\"op\":\"get\",\"key\":\"{}\"}}", "x".repeat(70_000)));
    assert!(pipe.line()["message"].as_str().expect("text").contains("65536"));
    let misread = pipe.ask(json!({"id": 2, "op": "acquire", "key": "k", "wait": 3}));
    assert!(misread["message"].as_str().expect("text").contains("wait"), "{misread}");
    assert_eq!(pipe.ask(json!({"id": 3, "op": "acquire", "key": ""}))["error"], "key_empty");
    pipe.send(json!({"id": 4, "op": "acquire", "key": "k", "ttl_ms": 249}));
    assert_eq!(pipe.reply(4)["error"], "ttl_out_of_range");
    pipe.send(json!({"id": 5, "op": "acquire", "key": "k", "value": "x".repeat(4097)}));
    assert_eq!(pipe.reply(5)["error"], "value_too_large");
    pipe.done(json!({"id": 6, "op": "acquire", "key": "k"}));
    pipe.end();
}

#[test]
fn pipe_knows_modes_permits_and_entries() {
    let server = TestServer::start();
    let mut pipe = start_pipe(&server, &[]);
    let mut other = start_pipe(&server, &[]);
    let shared = pipe.ask(json!({"id": 1, "op": "acquire", "key": "k", "mode": "shared"}));
    assert_eq!((&shared["mode"], shared["floor"].is_u64()), (&json!("shared"), true));
    let second = other.ask(json!({"id": 1, "op": "acquire", "key": "k", "mode": "shared"}));
    let conflict = pipe.ask(json!({"id": 2, "op": "mode", "key": "k", "mode": "exclusive"}));
    assert_eq!(conflict["error"], "upgrade_conflict");
    assert_eq!(conflict["holder_token"], second["token"]);
    other.done(json!({"id": 2, "op": "release", "key": "k"}));
    let upgraded = pipe.ask(json!({"id": 3, "op": "mode", "key": "k", "mode": "exclusive"}));
    assert_eq!(upgraded["mode"], "exclusive");
    assert!(upgraded["token"].as_u64() > shared["token"].as_u64());
    pipe.send(json!({"id": 4, "op": "acquire", "key": "k", "reentrant": true}));
    assert_eq!(pipe.reply(4)["token"], upgraded["token"]);
    pipe.send(json!({"id": 5, "op": "mode", "key": "k", "mode": "shared"}));
    assert_eq!(pipe.reply(5)["error"], "hold_reentered");
    for id in 6..8 {
        pipe.done(json!({"id": id, "op": "release", "key": "k", "token": upgraded["token"]}));
    }
    assert!(server.tokens("k").is_empty());
    let permits = pipe.ask(json!({"id": 8, "op": "acquire", "key": "s", "permits": 2, "limit": 3}));
    assert_eq!((&permits["mode"], &permits["permits"]), (&json!("permits"), &json!(2)));
    assert_eq!(permits["slots"], json!([0, 1]));
    other.send(json!({"id": 8, "op": "acquire", "key": "s", "permits": 1, "limit": 2}));
    assert!(other.reply(8)["message"].as_str().expect("text").contains("3 permits"));
    pipe.done(json!({"id": 9, "op": "set_value", "key": "s", "value": "x"}));
    let read = json(&run(&server, &["get", "s", "--json"]));
    assert_eq!((&read["limit"], &read["holders"][0]["slots"]), (&json!(3), &json!([0, 1])));
    assert_eq!((&read["taken"], &read["holders_total"]), (&json!(2), &json!(1)));
    let lease = read["holders"][0]["lease"].to_string();
    let rest = json(&run(&server, &["get", "s", "--json", "--holders-after", &lease]));
    assert_eq!((&rest["holders"], &rest["holders_total"]), (&json!([]), &json!(1)));
    other.send(
        json!({"id": 9, "op": "get", "key": "s", "holders_after": read["holders"][0]["lease"]}),
    );
    assert_eq!(other.reply(9)["holders"], json!([]));
    assert_eq!(read["holders"][0]["value"], "x");
    pipe.end();
    other.end();
}

#[test]
fn pipe_hands_a_hold_over_and_another_goes_on_with_it() {
    let server = TestServer::start();
    let mut pipe = start_pipe(&server, &[]);
    let mut other = start_pipe(&server, &[]);
    let own = pipe.ask(json!({"id": 1, "op": "acquire", "key": "own", "ttl_ms": 60_000}));
    let sessions = pipe.ask(json!({"id": 2, "op": "acquire", "key": "k"}));
    pipe.send(json!({"id": 3, "op": "hand_over", "key": "k"}));
    assert_eq!(pipe.reply(3)["error"], "bad_combination");
    pipe.send(json!({"id": 4, "op": "remaining", "key": "k"}));
    assert_eq!(pipe.reply(4)["token"], sessions["token"], "it was not let go of");
    let handed = pipe.ask(json!({"id": 5, "op": "hand_over", "key": "own", "token": own["token"]}));
    assert_eq!(handed["token"], own["token"]);
    // Its end gives back what it has, and that is not among it any more.
    pipe.end();
    assert!(server.tokens("k").is_empty());
    assert_eq!(json!(server.tokens("own")), json!([own["token"]]));
    let taken = other.ask(json!({"id": 1, "op": "take_over", "handover": handed["handover"]}));
    assert_eq!((&taken["key"], &taken["token"]), (&json!("own"), &own["token"]));
    other.send(json!({"id": 2, "op": "take_over", "handover": "leasehold"}));
    assert_eq!(other.reply(2)["error"], "malformed");
    other.done(json!({"id": 3, "op": "release", "key": "own", "token": own["token"]}));
    assert!(server.tokens("own").is_empty());
    other.end();
}

/// The replies are far more than the pipe and the kernel buffer; the requests are not.
#[test]
#[ignore = "slow"]
fn pipe_releases_at_the_end_of_its_input_while_its_output_is_blocked() {
    const MALFORMED: usize = 10_000;
    let server = TestServer::start();
    let acquire = |key| format!("{}\n", json!({"id": key, "op": "acquire", "key": key}));
    let start = |key: &'static str, input: Stdio, write: &mut dyn Write| {
        let requests = [acquire(key), "x\n".repeat(MALFORMED), acquire("late")];
        write.write_all(requests.concat().as_bytes()).expect("it has room");
        let mut command = program(&server);
        command.args(["pipe", "--ttl", "600s", "--timeout", "5s"]).stdin(input);
        (key, command.stdout(Stdio::piped()).spawn().expect("it runs"))
    };
    let (from_pipe, mut to_pipe) = std::io::pipe().expect("a pipe");
    let (from_socket, mut to_socket) = UnixStream::pair().expect("sockets");
    let pipes = [
        start("pipe", from_pipe.into(), &mut to_pipe),
        start("socket", OwnedFd::from(from_socket).into(), &mut to_socket),
    ];
    drop(to_pipe);
    to_socket.shutdown(Shutdown::Write).expect("connected");

    for (key, pipe) in pipes {
        eventually("the lock was held and is released", || {
            json(&run(&server, &["get", key, "--json"])).get("last_end").is_some()
        });
        assert!(server.tokens(key).is_empty());
        let output = pipe.wait_with_output().expect("it ends");
        assert_eq!(output.status.code(), Some(0), "{key}");
        let lines = text(&output.stdout);
        let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let replies: Vec<Value> = lines.filter(|line| line.get("id").is_some()).collect();
        assert_eq!(replies.len(), MALFORMED + 2, "{key}: each request is answered");
        let late = replies.iter().find(|reply| reply["id"] == "late").expect("answered");
        // The end of the input may overtake its failure.
        assert!(late["error"] == "lease_dead" || late["error"] == "cancelled", "{key}: {late}");
    }
}

#[test]
fn pipe_campaigns_proclaims_and_resigns() {
    let server = TestServer::start();
    let mut pipe = start_pipe(&server, &[]);
    assert_eq!(pipe.ask(json!({"id": 1, "op": "leader", "name": "e"}))["leader"], Value::Null);
    pipe.send(json!({"id": 2, "op": "campaign", "name": "e", "value": "a", "wait_ms": 0}));
    let token = pipe.reply(2)["token"].clone();
    pipe.done(json!({"id": 3, "op": "proclaim", "name": "e", "value": "b", "token": token}));
    let leader = pipe.ask(json!({"id": 4, "op": "leader", "name": "e"}))["leader"].clone();
    assert_eq!((&leader["token"], &leader["value"]), (&token, &json!("b")));
    pipe.done(json!({"id": 5, "op": "resign", "name": "e"}));
    pipe.send(json!({"id": 6, "op": "proclaim", "name": "e", "value": "c"}));
    assert_eq!(pipe.reply(6)["error"], "not_owner");
    pipe.send(json!({"id": 7, "op": "campaign", "name": "e", "value": "x".repeat(4097)}));
    assert_eq!(pipe.reply(7)["error"], "value_too_large");
    pipe.end();
}

#[test]
fn a_pipe_keeps_several_holds_of_a_key_that_have_leases_of_their_own() {
    let server = TestServer::start();
    let mut pipe = start_pipe(&server, &[]);
    let mut tokens = Vec::new();
    for id in 1..=2 {
        pipe.send(json!({
            "id": id, "op": "acquire", "key": "s", "permits": 1, "limit": 2, "ttl_ms": 30_000,
        }));
        let granted = pipe.reply(id);
        assert_eq!(granted["slots"], json!([id - 1]), "{granted}");
        tokens.push(granted["token"].clone());
    }
    assert_eq!(server.tokens("s").len(), 2, "the first is not given back");
    pipe.send(json!({"id": 3, "op": "remaining", "key": "s"}));
    assert_eq!(pipe.reply(3)["token"], tokens[1], "the newest, without a token");
    for (id, token) in (4..).zip(&tokens) {
        pipe.done(json!({"id": id, "op": "renew", "key": "s", "token": token}));
    }
    pipe.done(json!({"id": 6, "op": "release", "key": "s", "token": tokens[0]}));
    assert_eq!(server.tokens("s"), [tokens[1].as_u64().expect("a number")]);
    pipe.end();
    assert!(server.tokens("s").is_empty(), "the end gives the other back");
}

#[test]
fn pipe_says_what_is_wrong_with_what_it_is_told() {
    let server = TestServer::start();
    let mut pipe = start_pipe(&server, &[]);
    pipe.send(json!({"id": 1, "op": "acquire_all", "keys": ["a", "b"]}));
    let token = pipe.reply(1)["token"].clone();
    let remaining = pipe.ask(json!({"id": 2, "op": "remaining", "key": "a"}));
    assert_eq!((&remaining["state"], &remaining["token"]), (&json!("held"), &token));
    let long = "k".repeat(600);
    let orders = [
        (json!({"op": "release", "key": "a"}), "bad_combination", "release_all"),
        (json!({"op": "acquire", "key": "k", "permits": -1}), "malformed", "\"permits\""),
        (json!({"op": "acquire_all", "keys": [5]}), "malformed", "an object"),
        // The one that is wrong comes after the other in the order of bytes.
        (json!({"op": "acquire_each", "keys": ["e", long]}), "key_too_long", "kkk"),
        (json!({"op": "acquire_each", "keys": ["x", "x"]}), "duplicate_key", "x: "),
        (json!({"op": "sessions", "limit": 1001}), "malformed", "1 to 1000"),
        (
            json!({"op": "member_add", "node": 9, "peer": "h:1", "client": "bad address"}),
            "malformed",
            "bad address",
        ),
        (json!({"op": "member_add", "node": 9, "peer": "junk"}), "malformed", "junk"),
    ];
    for (id, (mut order, error, word)) in (3..).zip(orders) {
        order["id"] = id.into();
        pipe.send(order.clone());
        let refused = pipe.reply(id);
        assert_eq!(refused["error"], error, "{order}: {refused}");
        assert!(refused["message"].as_str().expect("text").contains(word), "{refused}");
    }
    assert_eq!((server.tokens("e"), server.tokens("k")), (vec![], vec![]));
    pipe.send(json!({"id": 20, "op": "get", "key": "e"}));
    assert!(pipe.reply(20).get("last_end").is_none(), "nothing was granted on the way");
    pipe.done(json!({"id": 21, "op": "acquire", "key": "f"}));
    exits(&server, 0, &["force-release", "f", "--reason", "stuck", "--now"]);
    let over = pipe.ask(json!({"id": 22, "op": "release", "key": "f"}));
    assert!(over["message"].as_str().expect("text").contains("had ended before"), "{over}");
    let mut other = start_pipe(&server, &[]);
    other
        .send(json!({"id": 1, "op": "acquire_each", "keys": ["0", "a"], "release_requests": true}));
    eventually("it waits", || server.waiters("a") == 1);
    other.send(json!({"id": 2, "op": "cancel", "target": 1}));
    assert_eq!(other.reply(1)["error"], "cancelled");
    assert_eq!(other.reply(2)["ok"], true);
    eventually("all was given back", || server.tokens("0").is_empty() && server.waiters("a") == 0);
    other.done(json!({"id": 3, "op": "acquire_each", "keys": ["0"], "release_requests": true}));
    assert_eq!(
        run(&server, &["request-release", "0", "--reason", "a deploy"]).status.code(),
        Some(0)
    );
    assert_eq!(other.news("release_requested")["key"], "0");
    let all = json(&run(&server, &["sessions", "--json"]));
    let first = all[0]["lease"].to_string();
    let rest = json(&run(&server, &["sessions", "--json", "--after", &first]));
    let len = |list: &Value| list.as_array().expect("a list").len();
    assert_eq!((len(&all), len(&rest)), (2, 1), "{all}");
    pipe.end();
    other.end();
}
