//! `elect` and `observe`.

use leasehold_harness::command::Run as _;

use super::*;

#[test]
fn elect_leads_until_a_signal_or_while_a_command_runs() {
    let server = TestServer::start();
    let mut first = start_read(&server, &["elect", "e", "addr-1", "--json"]);
    let mut next = json_lines(first.stdout.take().expect("piped"));
    let elected = next();
    assert_eq!((&elected["event"], &elected["name"]), (&json!("elected"), &json!("e")));
    exits(&server, 120, &["elect", "e", "addr-2", "--try", "--", "true"]);
    let second = start_read(
        &server,
        &["elect", "e", "addr-2", "--", "sh", "-c", "echo $LEASEHOLD_KEY $LEASEHOLD_TOKEN"],
    );
    eventually("it stands", || server.waiters("e") == 1);
    signal(&first, Signal::TERM);
    assert_eq!(next()["event"], "resigned");
    assert_eq!(first.wait().expect("it ends").code(), Some(0));
    let output = second.wait_with_output().expect("it ends");
    let said = text(&output.stdout);
    let token: u64 = said.trim().strip_prefix("e ").expect("its name").parse().expect("a number");
    assert!(token > elected["token"].as_u64().expect("a number"));
    assert!(server.tokens("e").is_empty());
}

#[test]
fn a_leader_that_cannot_say_so_resigns() {
    let server = TestServer::start();
    let full = std::fs::File::options().write(true).open("/dev/full").expect("it is there");
    let output = program(&server).args(["elect", "e", "v"]).stdout(full).run();
    assert!(text(&output.stderr).contains("No space left"), "{output:?}");
    assert!(!output.status.success() && server.tokens("e").is_empty(), "{output:?}");
}

#[test]
fn observe_and_pipe_follow_an_election() {
    let server = TestServer::start();
    let mut observer = start_read(&server, &["observe", "e", "--json"]);
    let mut next = json_lines(observer.stdout.take().expect("piped"));
    assert_eq!(next(), json!({"event": "vacant", "name": "e"}));
    let mut pipe = start_pipe(&server, &["--label", "me"]);
    pipe.done(json!({"id": 1, "op": "observe", "name": "e"}));
    assert_eq!(pipe.news("vacant")["name"], "e");
    assert_eq!(pipe.ask(json!({"id": 2, "op": "observe", "name": "e"}))["error"], "busy");
    pipe.send(json!({"id": 3, "op": "campaign", "name": "e", "value": "a"}));
    let token = pipe.reply(3)["token"].clone();
    let leader = pipe.news("leader");
    assert_eq!(
        (&leader["token"], &leader["value"], &leader["label"]),
        (&token, &json!("a"), &json!("me"))
    );
    assert_eq!(next()["value"], "a");
    let shown = text(&run(&server, &["observe", "e", "--once"]).stdout);
    assert!(shown.starts_with("a  (me, token "), "{shown}");
    pipe.send(json!({"id": 4, "op": "resign", "name": "e"}));
    assert_eq!(pipe.news("vacant")["name"], "e");
    assert_eq!(next()["event"], "vacant");
    assert_eq!(text(&run(&server, &["observe", "e", "--once"]).stdout), "vacant\n");
    pipe.done(json!({"id": 5, "op": "unobserve", "name": "e"}));
    pipe.done(json!({"id": 6, "op": "observe", "name": "e"}));
    pipe.end();
    observer.kill().expect("it runs");
    observer.wait().expect("it ended");
}
