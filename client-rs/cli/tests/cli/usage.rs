//! What all verbs share: help, bad input, safe output, and finding the cluster.

use leasehold_harness::command::Run as _;

use super::*;

#[test]
fn control_characters_reach_no_terminal_and_a_closed_standard_error_is_no_fault() {
    let server = TestServer::start();
    let odd = "a\n\u{1b}[2J\u{9b}b";
    let mut pipe = start_pipe(&server, &["--label", odd]);
    for (id, key) in [(1, odd), (2, "b")] {
        pipe.done(json!({"id": id, "op": "acquire", "key": key, "value": odd}));
    }
    let verbs: [&[&str]; 6] = [
        &["ls"],
        &["get", odd],
        &["why", odd],
        &["sessions"],
        &["observe", odd, "--once"],
        &["ls", "--limit", "1"],
    ];
    for verb in verbs {
        let output = run(&server, verb);
        assert_eq!(output.status.code(), Some(0), "{verb:?}: {output:?}");
        let said = text(&output.stdout) + &text(&output.stderr);
        assert!(said.contains(r"a\u000a\u001b[2J\u009bb"), "{verb:?}: {said:?}");
        assert!(said.lines().all(|line| !line.contains(char::is_control)), "{verb:?}: {said:?}");
    }
    let listed = json(&run(&server, &["ls", "--json"]));
    assert_eq!(listed[0]["key"], odd, "in JSON it is what it is");
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let status = program(&server).args(["ls", "--limit", "1"]).stderr(writer).status();
    assert_eq!(status.expect("it runs").code(), Some(0), "a hint that nobody reads");
    pipe.end();
}

#[test]
fn a_command_without_the_separator_gets_a_hint() {
    let server = TestServer::start();
    let has_hint = |line: &str| {
        let output = exits(&server, 2, &line.split(' ').collect::<Vec<_>>());
        text(&output.stderr).contains("Put `--` before the command")
    };
    assert!(
        has_hint("lock k sleep 1") && has_hint("elect k me sleep 1") && has_hint("guard sleep 1")
    );
    assert!(!has_hint("lock k --nonsense -- true") && !has_hint("get k more"));
}

/// Reported in another system: seconds taken for milliseconds.
#[test]
fn bad_input_is_refused_with_its_name() {
    let server = TestServer::start();
    let long = "x".repeat(513);
    for (arguments, named) in [
        (vec!["lock", "k", "--ttl", "15", "--", "true"], "15s"),
        (vec!["lock", "k", "--ttl", "200ms", "--", "true"], "1s to 600s"),
        (vec!["lock", "k", "--ttl", "15000000000s", "--", "true"], "1s to 600s"),
        (vec!["lock", "k", "--tll", "15s", "--", "true"], "--tll"),
        (vec!["lock", "k", "--ttl", "5s", "--grace", "4ms", "--", "true"], "--grace"),
        (vec!["lock", "k"], "CMD"),
        (vec!["lock", "", "--", "true"], "key_empty"),
        (vec!["get", ""], "key_empty"),
        (vec!["get", &long], "key_too_long"),
        (vec!["--endpoints", "nowhere", "get", "k"], "nowhere"),
        (vec!["transfer-leader", "--shard", "9"], "--shard 9"),
        (vec!["steal", "k"], "steal"),
        (vec!["unlock", "k"], "released when the command"),
        (vec!["lock", "k", "--permits", "1", "--", "true"], "--of"),
        (vec!["lock", "k", "--permits", "3", "--of", "2", "--", "true"], "3 of 2"),
        (vec!["lock", "k", "--lock-delay", "61s", "--", "true"], "61000"),
    ] {
        let output = run(&server, &arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {output:?}");
        assert!(text(&output.stderr).contains(named), "{arguments:?}: {output:?}");
    }
    let output = run(&server, &["get", "", "--json"]);
    let error = json(&output);
    assert_eq!((&error["ok"], &error["error"]), (&json!(false), &json!("key_empty")));
    assert_eq!(error["class"], "not_applied");
}

#[test]
fn an_absent_cluster_and_a_refusal_have_codes_of_their_own() {
    let server = TestServer::start();
    let away = ["--endpoints", "127.0.0.1:1", "--timeout", "200ms"];
    for verb in [vec!["ping"], vec!["lock", "k", "--", "true"], vec!["pipe"]] {
        let arguments: Vec<&str> = away.iter().copied().chain(verb).collect();
        let output = run(&server, &arguments);
        assert_eq!(output.status.code(), Some(122), "{arguments:?}: {output:?}");
        assert!(text(&output.stderr).contains("unreachable"), "{output:?}");
    }
    let output = exits(&server, 122, &["--endpoints", "127.0.0.1:1,127.0.0.1:2", "get", "k"]);
    for part in
        ["no node answers at 127.0.0.1:1, 127.0.0.1:2", "`leaseholdd dev`", "LEASEHOLD_ENDPOINTS"]
    {
        assert!(text(&output.stderr).contains(part), "{part}: {output:?}");
    }
    let output = run(&server, &["force-release", "k", "--reason", "test"]);
    assert_eq!(output.status.code(), Some(123), "nobody holds it: {output:?}");
    let output = exits(&server, 123, &["force-release", "k", "--reason", "test", "--token", "5"]);
    assert!(text(&output.stderr).contains("not_owner"), "{output:?}");
}

/// A node's port for metrics is next to that for clients, and answers in HTTP.
#[test]
fn the_port_for_metrics_is_recognised() {
    let server = TestServer::start();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoint = listener.local_addr().expect("bound").to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            let _ = stream.read(&mut [0; 1024]);
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
    });
    let output = exits(&server, 123, &["--endpoints", &endpoint, "--timeout", "2s", "get", "k"]);
    let said = text(&output.stderr);
    assert!(said.contains("port for metrics; clients use 7400"), "{said}");
}

#[test]
fn help_lists_the_exit_codes_and_hides_the_inner_verbs() {
    let server = TestServer::start();
    let help = text(&run(&server, &["--help"]).stdout);
    for code in ["120", "121", "122", "123", "124", "125", "126", "127", "128+n"] {
        assert!(help.contains(code), "{code}: {help}");
    }
    assert!(!help.contains("__"), "{help}");
}

#[test]
fn a_cluster_can_be_selected_by_name() {
    let server = TestServer::start();
    let own = run(&server, &["--cluster", "test", "get", "k"]);
    assert_eq!(own.status.code(), Some(0), "{own:?}");
    let other = program(&server).env("LEASEHOLD_CLUSTER", "other").args(["get", "k"]).run();
    assert!(text(&other.stderr).contains("wrong_cluster"), "{other:?}");
}
