//! The verbs that inspect or change a key without holding it.

use super::*;

#[test]
fn reads_have_the_promised_fields() {
    let server = TestServer::start();
    let mut pipe = start_pipe(&server, &["--label", "me"]);
    pipe.send(json!({"id": 1, "op": "acquire", "key": "a/1", "value": "v"}));
    let token = pipe.reply(1)["token"].clone();
    let mut other = start_pipe(&server, &[]);
    other.send(json!({"id": 1, "op": "acquire", "key": "a/1"}));
    eventually("it waits", || server.waiters("a/1") == 1);

    let key = json(&run(&server, &["get", "a/1", "--json"]));
    assert_eq!((&key["key"], &key["shard"]), (&json!("a/1"), &json!(0)));
    assert!(key["revision"].is_u64());
    let holder = &key["holders"][0];
    assert_eq!(holder["token"], token);
    assert_eq!((&holder["value"], &holder["label"]), (&json!("v"), &json!("me")));
    assert_eq!(holder["mode"], "exclusive");
    for field in ["lease", "since_ms", "remaining_ms"] {
        assert!(holder[field].is_u64(), "{field}: {holder}");
    }
    let waiter = &key["waiters"][0];
    assert!(waiter["lease"].is_u64());
    assert_eq!((&waiter["mode"], &waiter["position"]), (&json!("exclusive"), &json!(0)));

    let list = json(&run(&server, &["ls", "a/", "--json"]));
    assert_eq!((list.as_array().expect("a list").len(), &list[0]["key"]), (1, &json!("a/1")));
    let sessions = json(&run(&server, &["--json", "sessions"]));
    assert_eq!(sessions.as_array().expect("a list").len(), 2);
    assert_eq!((&sessions[0]["label"], &sessions[0]["holds"]), (&json!("me"), &json!(1)));

    let status = json(&run(&server, &["status", "--json"]));
    assert_eq!(status["shards"], 1);
    assert_eq!(status["cluster_id"].as_str().expect("text").len(), 32);
    let node = &status["nodes"][0];
    assert_eq!((&node["id"], &node["reachable"]), (&json!(1), &json!(true)));
    assert!(node["client_addr"].is_string() && node["version"].is_string());
    let shard = &node["shards"][0];
    assert_eq!((&shard["shard"], &shard["role"]), (&json!(0), &json!("leader")));
    assert!(shard["term"].is_u64() && shard["applied_revision"].is_u64());
    assert_eq!(shard["digest"].as_str().expect("text").len(), 16);
    assert!(json(&run(&server, &["ping", "--json"]))["rtt_us"].is_u64());
    let moved = run(&server, &["transfer-leader", "--to", "1", "--json"]);
    assert_eq!(json(&moved)["ok"], true);

    assert_eq!((&key["stale"], &key["age_ms"]), (&json!(false), &Value::Null));
    for verb in [["get", "a/1"], ["ls", "a/1"]] {
        let stale = run(&server, &[&verb[..], &["--stale"]].concat());
        assert!(text(&stale.stdout).contains("at most 40 ms old"), "{stale:?}");
        let stale = json(&run(&server, &[&verb[..], &["--stale", "--json"]].concat()));
        let stale = stale.get(0).unwrap_or(&stale);
        assert_eq!((&stale["stale"], &stale["age_ms"]), (&json!(true), &json!(40)));
    }
    pipe.send(json!({"id": 2, "op": "get", "key": "a/1", "stale": true}));
    pipe.send(json!({"id": 3, "op": "ls", "stale": true}));
    let (one, all) = (pipe.reply(2), pipe.reply(3));
    assert_eq!((&one["age_ms"], &all["keys"][0]["age_ms"]), (&json!(40), &json!(40)));

    let shown = text(&run(&server, &["get", "a/1"]).stdout);
    assert!(shown.contains("HELD BY") && shown.contains("WAITING"), "{shown}");
    pipe.end();
    other.end();
}

#[test]
fn why_says_in_words_who_holds_and_who_waits() {
    let server = TestServer::start();
    let said = text(&run(&server, &["why", "k"]).stdout);
    assert_eq!(said, "Nobody holds k.\nNobody waits.\n");
    let mut pipe = start_pipe(&server, &["--label", "holder"]);
    let token = pipe.ask(json!({"id": 1, "op": "acquire", "key": "k"}))["token"].clone();
    let mut other = start_pipe(&server, &["--label", "waiter"]);
    other.send(json!({"id": 1, "op": "acquire", "key": "k", "mode": "shared"}));
    eventually("it waits", || server.waiters("k") == 1);
    let place = other.ask(json!({"id": 2, "op": "place", "target": 1}));
    assert_eq!((&place["ok"], &place["position"]), (&json!(true), &json!(0)));
    assert_eq!(place["holders"][0]["label"], "holder");
    other.send(
        json!({"id": 3, "op": "request_release", "key": "k", "why": "a deploy", "within_ms": 2000}),
    );
    assert_eq!(other.reply(3)["token"], token);
    let said = text(&run(&server, &["why", "k"]).stdout);
    for part in [
        "holder (lease ",
        "holds it exclusively",
        "UTC",
        "at the earliest",
        "asked it to give up within 2.0 s: a deploy",
        "Waiting, the next first: waiter (lease",
        ", shared)",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
    let why = pipe.ask(json!({"id": 4, "op": "why", "key": "k"}));
    assert!(why["text"].as_str().expect("text").contains("holder (lease "), "{why}");
    assert_eq!(why["holders"][0]["asked"]["within_ms"], 2000);
    exits(&server, 0, &["force-release", "k", "--reason", "stuck", "--now"]);
    assert_eq!(other.reply(1)["ok"], true, "the next one");
    let said = text(&run(&server, &["why", "k"]).stdout);
    assert!(said.contains("waiter (lease ") && said.contains("of holder (lease "), "{said}");
    assert!(said.contains("was forced by ") && said.contains(": stuck"), "{said}");
    let read = json(&run(&server, &["get", "k", "--json"]));
    assert_eq!((&read["last_end"]["token"], &read["last_end"]["why"]), (&token, &json!("stuck")));
    let next = read["holders"][0]["token"].clone();
    exits(&server, 123, &["request-release", "nobody", "--reason", "x"]);
    let output =
        run(&server, &["request-release", "k", "--reason", "y", "--within", "1s", "--json"]);
    assert_eq!(json(&output)["token"], next);
    pipe.end();
    other.end();
}

#[test]
fn set_limit_changes_a_semaphore_in_use() {
    let server = TestServer::start();
    let output = exits(&server, 123, &["set-limit", "s", "3"]);
    assert!(text(&output.stderr).contains("not_in_use"), "{output:?}");
    exits(&server, 2, &["set-limit", "s", "1025"]);
    let mut pipe = start_pipe(&server, &[]);
    pipe.done(json!({"id": 1, "op": "acquire", "key": "s", "permits": 2, "limit": 2}));
    let mut other = start_pipe(&server, &[]);
    other.send(json!({"id": 1, "op": "acquire", "key": "s", "permits": 2, "limit": 2}));
    eventually("it waits", || server.waiters("s") == 1);
    pipe.done(json!({"id": 2, "op": "set_limit", "key": "s", "limit": 1}));
    let refused = other.reply(1);
    assert_eq!(refused["error"], "permits_above_limit");
    assert!(refused["message"].as_str().expect("text").contains("1 permits"), "{refused}");
    exits(&server, 0, &["set-limit", "s", "4"]);
    other.done(json!({"id": 3, "op": "acquire", "key": "s", "permits": 2, "limit": 4}));
    pipe.end();
    other.end();
}
