//! `lock`: what its command is given, its ways to hold and to wait, and its exit codes.

use super::*;

#[test]
fn lock_runs_the_command_with_key_and_token_and_passes_its_code_on() {
    let server = TestServer::start();
    let script = "echo \"$LEASEHOLD_KEY $LEASEHOLD_TOKEN\"; exit 7";
    let output = exits(&server, 7, &["lock", "jobs/a", "--", "sh", "-c", script]);
    assert_eq!(text(&output.stdout), "jobs/a 1001\n");
    assert_eq!(text(&output.stderr), "", "quiet when all is well");
    assert!(server.tokens("jobs/a").is_empty());
    assert_eq!(server.leases(), 0, "the session was closed");
    let output = run(&server, &["lock", "jobs/a", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN"]);
    assert_eq!((output.status.code(), text(&output.stdout)), (Some(0), "1002\n".to_owned()));
}

#[test]
fn the_commands_arguments_are_not_touched() {
    let server = TestServer::start();
    let arguments = ["-v", "--ttl", "3", "--", "x", "a b", "\"q\"", "two\nlines", "", "--help"];
    let mut command = program(&server);
    command.args(["lock", "k", "--ttl", "5s", "--", "printf", "%s|"]).args(arguments);
    let output = command.output().expect("it runs");
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(text(&output.stdout), arguments.map(|argument| format!("{argument}|")).concat());
}

#[test]
fn the_command_inherits_standard_streams_and_nothing_else() {
    let server = TestServer::start();
    let script = "cat; for fd in /proc/self/fd/*; do readlink $fd; done";
    let shown = |mut command: Command| {
        command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::null()).spawn().expect("it runs");
        child.stdin.take().expect("piped").write_all(b"from outside\n").expect("it reads");
        let output = child.wait_with_output().expect("it ends");
        text(&output.stdout).lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let mut locked = program(&server);
    locked.args(["lock", "k", "--", "sh"]);
    let (locked, plain) = (shown(locked), shown(Command::new("sh")));
    assert_eq!(locked[0], "from outside");
    assert_eq!(locked.len(), plain.len(), "{locked:?} {plain:?}");
    assert!(locked.iter().all(|link| !link.contains("socket:")), "{locked:?}");
    // Beyond the first line and the three streams, whatever the test itself was given.
    assert_eq!(locked[4..], plain[4..]);
}

#[test]
fn a_lock_that_is_held_is_not_acquired() {
    let server = TestServer::start();
    let (_dir, script, file) = announcing("wait");
    let mut holder = start(&server, &["lock", "k", "--", "sh", "-c", &script]);
    pids(&file);
    // The holder is named only if the cluster says quickly who it is.
    eventually("the refusal names the holder", || {
        let said = text(&exits(&server, 120, &["lock", "k", "--try", "--", "true"]).stderr);
        said.contains("held: k is held by ") && said.contains(&format!(":{} for ", holder.id()))
    });
    eventually("the end of a wait names its token", || {
        let output = run(&server, &["--json", "lock", "k", "--wait", "50ms", "--", "true"]);
        let said = text(&output.stderr);
        let error: Value =
            serde_json::from_str(said.lines().last().expect("a line")).expect("JSON");
        assert_eq!(error["ok"], json!(false));
        let seen = json!([output.status.code(), error["error"], [error["holder_token"]]]);
        seen == json!([120, "timed_out", server.tokens("k")])
    });
    exits(&server, 0, &["lock", "k", "--try", "-E", "0", "--", "false"]);
    for (options, is_silent) in [("-qE0", true), ("-E0", false), ("-qE7", false)] {
        let output = run(&server, &["lock", "k", "--try", options, "--", "false"]);
        assert_eq!(output.stderr.is_empty(), is_silent, "{options}: {output:?}");
    }
    exits(&server, 7, &["lock", "k", "--wait", "50ms", "--conflict-exit-code=7", "--", "true"]);
    // Neither the command's own code nor an outage is a conflict.
    exits(&server, 120, &["lock", "free", "-E", "0", "--", "sh", "-c", "exit 120"]);
    let away = ["--endpoints", "127.0.0.1:1", "--timeout", "100ms"];
    exits(&server, 122, &[&away[..], &["lock", "k", "--try", "-E", "0", "--", "true"]].concat());
    signal(&holder, Signal::TERM);
    assert_eq!(holder.wait().expect("it ends").code(), Some(143), "128 + SIGTERM");
    eventually("the lock is free", || server.tokens("k").is_empty());
}

#[test]
fn a_limit_also_bounds_the_time_for_connecting() {
    let server = TestServer::start();
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = silent.local_addr().expect("it listens").to_string();
    let slow = ["--endpoints", &address, "--timeout", "10m"];
    let mut waiter =
        start(&server, &[&slow[..], &["lock", "k", "--wait", "1s", "--", "true"]].concat());
    eventually("it gives up", || waiter.try_wait().expect("a child").is_some());
    assert_eq!(waiter.wait().expect("it ended").code(), Some(122));
}

#[test]
fn keys_are_locked_again_if_one_is_lost_while_another_is_waited_for() {
    let server = TestServer::start();
    let mut holder = start_pipe(&server, &[]);
    holder.done(json!({"op": "acquire", "key": "b"}));
    let mut waiter = start_pipe(&server, &["--ttl", "2s"]);
    let each = waiter.send(json!({"op": "acquire_each", "keys": ["a", "b"]}));
    eventually("it waits", || server.waiters("b") == 1);
    waiter.signal(Signal::STOP);
    eventually("its session expires", || server.tokens("a").is_empty());
    waiter.signal(Signal::CONT);
    holder.end();
    let reply = waiter.reply(each);
    let tokens = [0, 1].map(|part| reply["holds"][part]["token"].as_u64().expect("granted"));
    assert_eq!(tokens[0] + 1, tokens[1], "both are new: {reply}");
    waiter.end();
}

#[test]
#[ignore = "slow"]
fn a_wait_outlasts_an_outage_between_the_grant_and_the_reading_of_its_slots_or_floors() {
    for mode in [&["--permits", "1", "--of", "2"][..], &["--also", "j"]] {
        let server = TestServer::start();
        server.with(|authority| authority.claims_are_silent = true);
        let lock = |wait| {
            let options = ["--timeout", "300ms", "lock", "k", "--ttl", "5s", "--wait", wait];
            [&options, mode, &["--", "printenv", "LEASEHOLD_TOKEN"]].concat()
        };
        assert!(exits(&server, 122, &lock("2s")).stdout.is_empty(), "the limit bounds it");
        eventually("it has left nothing", || server.tokens("k").is_empty());

        let waiter = start_read(&server, &lock("10m"));
        eventually("it is granted", || !server.tokens("k").is_empty());
        let first = server.tokens("k");
        server.mute(true);
        eventually("its session expires", || server.tokens("k").is_empty());
        server.with(|authority| authority.claims_are_silent = false);
        server.mute(false);
        let output = waiter.wait_with_output().expect("it ends");
        assert!(output.status.success(), "{output:?}");
        let token: u64 = text(&output.stdout).trim().parse().expect("a token");
        assert!(first.iter().all(|first| token > *first), "it has queued again");
    }
}

#[test]
fn a_command_that_does_not_exist_has_its_own_code() {
    let server = TestServer::start();
    let output = exits(&server, 127, &["lock", "k", "--", "/no/such/program"]);
    assert!(text(&output.stderr).contains("/no/such/program"), "{output:?}");
    exits(&server, 126, &["lock", "k", "--", "/etc/passwd"]);
    assert!(server.tokens("k").is_empty());
}

#[test]
fn whatever_is_interrupted_while_it_waits_has_left_nothing_when_it_ends() {
    let server = TestServer::start();
    let mut holder = start_pipe(&server, &[]);
    holder.done(json!({"id": 1, "op": "acquire", "key": "k"}));
    // Within the test's time limit, a lock with this TTL becomes free only by a release.
    let ttl = ["--ttl", "600s"];
    let verbs: [&[&str]; 3] = [
        &["lock", "k", "--grace", "1s", "--", "true"],
        &["lock", "a", "--also", "k", "--each", "--grace", "1s", "--", "true"],
        &["elect", "k", "v"],
    ];
    for verb in verbs {
        for (sent, code) in [(Signal::INT, 130), (Signal::TERM, 143), (Signal::HUP, 129)] {
            let arguments = [&verb[..1], &ttl, &verb[1..]].concat();
            let mut waiter = program(&server).args(&arguments).spawn().expect("it runs");
            eventually("it waits", || server.waiters("k") == 1);
            signal(&waiter, sent);
            assert_eq!(waiter.wait().expect("it ends").code(), Some(code), "{arguments:?}");
            assert_eq!(server.waiters("k"), 0, "{arguments:?} {sent:?}");
            assert!(server.tokens("a").is_empty(), "{arguments:?} {sent:?}");
        }
    }
    let mut pipe = start_pipe(&server, &ttl);
    pipe.done(json!({"id": 1, "op": "acquire", "key": "own", "ttl_ms": 600_000}));
    pipe.send(json!({"id": 2, "op": "acquire", "key": "k"}));
    eventually("it waits", || server.waiters("k") == 1);
    pipe.signal(Signal::TERM);
    eventually("it waits no more", || server.waiters("k") == 0);
    assert_eq!(server.tokens("own").len(), 1, "the script may still be working");
    pipe.send(json!({"id": 3, "op": "release", "key": "own"}));
    assert_eq!(pipe.exit_code(), Some(143), "it ends, though its input does not");
    assert_eq!((server.waiters("k"), server.tokens("own")), (0, vec![]));
    let each = ["lock", "a", "--also", "k", "--each", "--try", "--ttl", "600s", "--", "true"];
    assert_eq!(run(&server, &each).status.code(), Some(120));
    assert!(server.tokens("a").is_empty(), "nor what is refused");
    holder.end();
}

#[test]
fn lock_shares_and_takes_permits() {
    let server = TestServer::start();
    let (_dir, script, file) = announcing("wait");
    let mut holder = start(&server, &["lock", "k", "--shared", "--", "sh", "-c", &script]);
    pids(&file);
    let script = "echo $LEASEHOLD_TOKEN $LEASEHOLD_FLOOR";
    let output = exits(&server, 0, &["lock", "k", "--shared", "--try", "--", "sh", "-c", script]);
    let said = text(&output.stdout);
    let (token, floor) = said.trim().split_once(' ').expect("two numbers");
    let first = server.tokens("k")[0];
    let number = |text: &str| text.parse::<u64>().expect("a number");
    assert!(number(token) > first && number(floor) <= first, "both may write: {said} {first}");
    exits(&server, 120, &["lock", "k", "--try", "--", "true"]);
    assert!(text(&run(&server, &["get", "k"]).stdout).contains("shared"));
    let output = run(&server, &["lock", "k", "--permits", "1", "--of", "2", "--", "true"]);
    assert_eq!(output.status.code(), Some(123), "it is a lock: {output:?}");
    signal(&holder, Signal::TERM);
    holder.wait().expect("it ends");
    let nested = [
        env!("CARGO_BIN_EXE_leasehold"),
        "lock",
        "s",
        "--permits",
        "1",
        "--of",
        "2",
        "--try",
        "--",
        "true",
    ];
    let taken = ["lock", "s", "--permits", "1", "--of", "2", "--"];
    let output = run(&server, &[taken.as_slice(), &nested].concat());
    assert_eq!(output.status.code(), Some(0), "both permits are there: {output:?}");
    let taken = ["lock", "s", "--permits", "2", "--of", "2", "--"];
    let output = run(&server, &[taken.as_slice(), &nested].concat());
    assert_eq!(output.status.code(), Some(120), "none is left: {output:?}");
    let output = run(&server, &[taken.as_slice(), &["sh", "-c", "echo $LEASEHOLD_SLOTS"]].concat());
    assert_eq!(text(&output.stdout), "0 1\n");
}

#[test]
fn lock_and_pipe_take_several_keys_at_once() {
    let server = TestServer::start();
    let script = "echo $LEASEHOLD_KEY $LEASEHOLD_TOKEN $LEASEHOLD_TOKENS $LEASEHOLD_FLOORS";
    let output =
        exits(&server, 0, &["lock", "a", "--also", "b", "--also", "c", "--", "sh", "-c", script]);
    assert_eq!(text(&output.stdout), "a 1001 1001 1002 1003 1001 1002 1003\n");
    let mut pipe = start_pipe(&server, &[]);
    let granted = pipe.ask(json!({"id": 1, "op": "acquire_all", "keys": ["a", "b"], "wait_ms": 0}));
    let (first, second) = (granted["holds"][0].clone(), granted["holds"][1].clone());
    assert_eq!((&first["key"], &first["token"]), (&json!("a"), &granted["token"]));
    assert_eq!(second["key"], "b");
    assert_eq!(server.tokens("b"), [second["token"].as_u64().expect("a number")]);
    exits(&server, 120, &["lock", "c", "--also", "b", "--try", "--", "true"]);
    assert!(server.tokens("c").is_empty());
    let mut other = start_pipe(&server, &[]);
    other.send(json!({"id": 1, "op": "acquire_all", "keys": ["c", "b"]}));
    eventually("it waits", || server.waiters("c") == 1);
    assert_eq!(other.ask(json!({"id": 2, "op": "place", "target": 1}))["position"], 0);
    pipe.done(json!({"id": 2, "op": "release_all", "token": granted["token"]}));
    let next = other.reply(1);
    assert_eq!(next["holds"].as_array().expect("a list").len(), 2);
    pipe.send(json!({"id": 3, "op": "release_all", "token": granted["token"]}));
    assert_eq!(pipe.reply(3)["error"], "not_owner");
    pipe.send(json!({"id": 4, "op": "acquire_all", "keys": ["x", "x"]}));
    assert_eq!(pipe.reply(4)["error"], "duplicate_key");
    pipe.send_raw(r#"{"id": 1e300, "op": "get", "key": "x"}"#);
    assert_eq!(pipe.line()["id"], Value::Null, "it would come back as another number");
    pipe.end();
    other.end();
    assert!(server.tokens("c").is_empty(), "the session was closed");
}

#[test]
fn several_keys_are_held_in_several_ways() {
    let server = TestServer::start();
    let mut pipe = start_pipe(&server, &[]);
    let keys = json!([
        {"key": "r", "mode": "shared"},
        "x",
        {"key": "s", "permits": 2, "limit": 3},
    ]);
    pipe.send(json!({"id": 1, "op": "acquire_all", "keys": keys, "release_requests": true}));
    let granted = pipe.reply(1);
    let names: Vec<_> = (0..3).map(|part| &granted["holds"][part]["key"]).collect();
    assert_eq!(names, ["r", "x", "s"], "in the order of the request");
    assert_eq!(granted["holds"][2]["slots"], json!([0, 1]));
    assert!(granted["holds"][1].get("slots").is_none(), "{granted}");
    let output = run(&server, &["lock", "r", "--shared", "--also", "q", "--try", "--", "true"]);
    assert_eq!(output.status.code(), Some(0), "all of them shared: {output:?}");
    exits(&server, 120, &["lock", "q", "--also", "r", "--try", "--", "true"]);
    exits(&server, 0, &["request-release", "s", "--reason", "a deploy"]);
    let asked = pipe.news("release_requested");
    assert_eq!((&asked["key"], &asked["token"]), (&json!("s"), &granted["holds"][2]["token"]));
    pipe.done(json!({"id": 2, "op": "release_all", "token": granted["token"]}));
    let each = pipe.ask(json!({"id": 3, "op": "acquire_each", "keys": ["b", "a"]}));
    assert_eq!((&each["holds"][0]["key"], &each["holds"][1]["key"]), (&json!("a"), &json!("b")));
    let script = "echo $LEASEHOLD_KEY $LEASEHOLD_TOKENS";
    let each = ["lock", "z", "--also", "y", "--also", "x", "--each", "--", "sh", "-c", script];
    let said = text(&run(&server, &each).stdout);
    let tokens: Vec<u64> =
        said.split_whitespace().skip(1).map(|token| token.parse().expect("a token")).collect();
    // As they were given, though the last key by its bytes was taken last.
    assert_eq!(tokens, [tokens[2] + 2, tokens[2] + 1, tokens[2]], "{said}");
    let output =
        exits(&server, 120, &["lock", "c", "--also", "b", "--each", "--try", "--", "true"]);
    assert!(text(&output.stderr).contains("b is held by "), "{output:?}");
    let mut other = start_pipe(&server, &[]);
    other.send(json!({"id": 1, "op": "acquire_each", "keys": ["b", "0"], "wait_ms": 0}));
    let refused = other.reply(1);
    assert_eq!(refused["error"], "held");
    assert!(refused["message"].as_str().expect("text").starts_with("b: "), "{refused}");
    eventually("all were given back", || server.tokens("0").is_empty());
    pipe.done(json!({"id": 4, "op": "release", "key": "b"}));
    other.send(json!({"id": 2, "op": "acquire_each", "keys": ["b", "b"]}));
    assert_eq!(other.reply(2)["error"], "duplicate_key");
    other.send(json!({"id": 3, "op": "acquire_all", "keys": ["b", {"key": "c", "mod": "shared"}]}));
    assert!(other.reply(3)["message"].as_str().expect("text").contains("mod"));
    pipe.end();
    other.end();
}

#[test]
fn a_request_for_the_release_reaches_pipe_and_the_command_under_a_lock() {
    let server = TestServer::start();
    let mut pipe = start_pipe(&server, &[]);
    pipe.send(json!({"id": 1, "op": "acquire", "key": "p", "release_requests": true}));
    let token = pipe.reply(1)["token"].clone();
    exits(&server, 0, &["request-release", "p", "--reason", "a deploy", "--within", "2s"]);
    let asked = pipe.news("release_requested");
    assert_eq!(
        (&asked["key"], &asked["token"], &asked["why"]),
        (&json!("p"), &token, &json!("a deploy"))
    );
    assert_eq!(asked["within_ms"], 2000);
    pipe.end();

    let (_dir, script, file) = announcing("wait");
    let script = format!("trap 'exit 9' TERM; {script}");
    let child = start_script(&server, &["lock", "k", "--release-on-request"], &script);
    pids(&file);
    exits(&server, 0, &["request-release", "k", "--reason", "a deploy"]);
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(9), "its own code: {output:?}");
    assert!(text(&output.stderr).contains("requests the release"), "{output:?}");
    assert!(server.tokens("k").is_empty());

    let leads = start_read(&server, &["elect", "e", "v", "--release-on-request"]);
    eventually("it leads", || server.tokens("e").len() == 1);
    exits(&server, 0, &["request-release", "e", "--reason", "a deploy"]);
    let output = leads.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(text(&output.stdout).contains("a deploy"), "{output:?}");
}

#[test]
fn a_waiter_is_told_its_place_if_it_asks() {
    let server = TestServer::start();
    let mut holder = start_pipe(&server, &["--label", "holder"]);
    let token = holder.ask(json!({"id": 1, "op": "acquire", "key": "k"}))["token"].clone();
    let mut pipe = start_pipe(&server, &[]);
    pipe.send(json!({"id": 1, "op": "acquire", "key": "k"}));
    eventually("it waits", || server.waiters("k") == 1);
    let mut second = start_pipe(&server, &[]);
    second.send(json!({"id": 7, "op": "acquire", "key": "k", "places": true}));
    let place = second.news("place");
    assert_eq!((&place["acquire"], &place["position"]), (&json!(7), &json!(1)), "{place}");
    assert_eq!(place["holders"][0]["token"], token);
    let mut lock = program(&server)
        .args(["lock", "k", "--json", "--", "true"])
        .stderr(Stdio::piped())
        .spawn()
        .expect("it runs");
    let mut next = json_lines(lock.stderr.take().expect("piped"));
    let place = next();
    assert_eq!((&place["event"], &place["position"]), (&json!("place"), &json!(2)), "{place}");
    assert_eq!((&place["holder_label"], &place["holder_token"]), (&json!("holder"), &token));

    pipe.send(json!({"id": 2, "op": "cancel", "target": 1}));
    assert_eq!(second.news("place")["position"], 0);
    assert_eq!(next()["position"], 1);
    assert_eq!(pipe.reply(1)["error"], "cancelled");
    holder.end();
    second.reply(7);
    second.end();
    assert_eq!(lock.wait().expect("it ends").code(), Some(0));
    pipe.done(json!({"id": 3, "op": "acquire", "key": "k", "places": true}));
    assert!(pipe.kept.iter().all(|line| line["event"] != "place"), "{:?}", pipe.kept);
    pipe.end();
}

#[test]
fn the_label_in_the_address_counts_unless_the_option_is_given() {
    let real = real::Real::start();
    let address = format!("{}?label=host-b", real.0.endpoint_list());
    for (option, label) in [(&[][..], "host-b"), (&["--label", "host-c"], "host-c")] {
        let mut lock = real.command(&["lock", "k", "--endpoints", &address]);
        let output = lock.args(option).args(["--", "sh", "-c", "$LEASEHOLD get k --json"]).output();
        assert_eq!(json(&output.expect("it runs"))["holders"][0]["label"], label);
    }
}
