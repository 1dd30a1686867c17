//! `ui`: who gets an answer, and what a browser shows.

mod browser;

use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use leasehold_fake::TestServer;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::Process;
use leasehold_harness::{bare, ports};
use rustix::process::Signal;
use serde_json::{Value, json};

use self::browser::{Browser, http};
use crate::real::Real;
use crate::{PATIENCE, eventually, exits, json_lines, program, text};

struct Ui {
    process: Process,
    url: String,
    addr: String,
    secret: String,
}

impl Ui {
    fn start(command: Command) -> Self {
        Self::start_with(command, &[])
    }

    fn start_with(mut command: Command, arguments: &[&str]) -> Self {
        command.args(["ui", "--json"]).args(arguments).stdout(Stdio::piped());
        let mut process = Process::spawn(command).expect("it starts");
        let line = json_lines(process.child().stdout.take().expect("a pipe"))();
        let url = line["url"].as_str().unwrap_or_else(|| panic!("{line}")).to_owned();
        let [addr, secret] = [2, 3].map(|at| url.split('/').nth(at).expect("a URL").to_owned());
        Self { process, url, addr, secret }
    }

    fn ask(&self, query: &Value) -> (u16, String) {
        let start = format!("POST /{}/api", self.secret);
        http(&self.addr, &self.addr, &start, &query.to_string()).expect("an answer")
    }
}

#[test]
fn a_request_needs_the_secret_and_a_loopback_host() {
    let server = TestServer::start();
    let (ui, other) = (Ui::start(program(&server)), Ui::start(program(&server)));
    let port = ui.addr.strip_prefix("127.0.0.1:").expect("loopback");
    let codes = |host: &str, root: &str| {
        let query = r#"{"view":"keys","text":"","order":"name","page":9}"#;
        [(format!("GET {root}/"), ""), (format!("POST {root}/api"), query)]
            .map(|(start, body)| http(&ui.addr, host, &start, body).expect("an answer").0)
    };
    let root = format!("/{}", ui.secret);
    for host in [ui.addr.as_str(), "localhost:8000"] {
        assert_eq!(codes(host, &root), [200; 2], "{host}");
    }
    for host in ["", "other.invalid", "localhost.invalid", "127.0.0.1.invalid:80"] {
        assert_eq!(codes(host, &root), [403; 2], "{host}");
    }
    for wrong in ["", "/", &root[..32], &format!("{root}0"), &format!("/{}", other.secret)] {
        assert_eq!(codes(&ui.addr, wrong), [403; 2], "{wrong}");
    }
    let unfinished = |root: &str| http(&ui.addr, &ui.addr, &format!("GET {root}"), "").unwrap().0;
    assert_eq!([unfinished(&root), unfinished(&root[..32])], [307, 403]);
    assert_eq!(ui.ask(&json!({ "view": "force_release" })).0, 400);
    assert!(text(&exits(&server, 2, &["ui", "--port", port]).stderr).contains("--port"));
    exits(&server, 2, &["ui", &"x".repeat(600)]);
}

#[test]
#[ignore = "slow"]
fn slow_blocked_output_prevents_neither_serving_nor_stopping() {
    let server = TestServer::start();
    let (mut output, _reader) = UnixStream::pair().expect("sockets");
    output.set_nonblocking(true).expect("a socket");
    while output.write(&[0; 1024]).is_ok() {}
    output.set_nonblocking(false).expect("a socket");
    let output = OwnedFd::from(output);
    let port = ports::free(&mut Vec::new()).expect("a port").port().to_string();
    let mut command = program(&server);
    command
        .args(["ui", "--port", &port])
        .stdout(output.try_clone().expect("a copy"))
        .stderr(output);
    let mut ui = Process::spawn(command).expect("it starts");
    let addr = format!("127.0.0.1:{port}");
    eventually("it serves", || http(&addr, &addr, "GET /", "").is_ok_and(|it| it.0 == 403));
    ui.signal(Signal::TERM).expect("it runs");
    assert!(ui.wait(PATIENCE).expect("it ends").success());
}

#[test]
#[ignore = "slow"]
fn slow_a_tenant_sees_only_its_keys_and_losses() {
    let spec = Spec { nodes: 1, ..Spec::default() }.secure().expect("keys");
    let all = spec.permissions.clone().expect("it has some");
    let mut real = Real(Cluster::start(spec).expect("a cluster"));
    let mut living = real.pipe(&["pipe", "--ttl", "10m"]);
    let mut dying = real.pipe(&["pipe", "--ttl", "3s"]);
    for tenant in ["own", "other"] {
        living.done(json!({ "op": "acquire", "key": format!("{tenant}/held") }));
        dying.done(json!({ "op": "acquire", "key": format!("{tenant}/lost") }));
    }
    dying.signal(Signal::KILL);
    real.0.write_permissions(&all.replace(r#"["*"]"#, r#"["own/*"]"#)).expect("writable");
    real.0.signal(1, Signal::HUP).expect("it runs");
    eventually("it is a tenant", || real.run(&["get", "other/held"]).status.code() == Some(123));
    let ui = Ui::start(real.command(&[]));
    let keys = json!({ "view": "keys", "text": "", "order": "name", "page": 0 });
    for (query, own) in [(keys, "own/held"), (json!({ "view": "losses" }), "own/lost")] {
        eventually(own, || ui.ask(&query).1.contains(own));
        assert!(!ui.ask(&query).1.contains("other/"));
    }
    let (code, refusal) = ui.ask(&json!({ "view": "key", "name": "other/held", "within_ms": 1 }));
    assert_eq!(code, 502, "{refusal}");
}

#[test]
#[ignore = "slow"]
fn slow_a_browser_shows_an_incident() {
    const MARKUP: &str = "<script>alert(1)</script><img src=x>&#%+";
    let Some(browser) = Browser::start() else { return };
    let mut real = Real(Cluster::start(Spec::default()).expect("a cluster"));
    let mut ui = Ui::start(real.command(&[]));
    browser.open(&format!("http://{}/", ui.addr));
    browser.sees("body", "Open the complete URL");
    browser.open(ui.url.trim_end_matches('/'));
    browser.sees("#status", "3 of 3 nodes healthy");
    browser.sees("#identity", "cluster bench");

    let mut holder = real.pipe(&["pipe", "--label", "victim", "--ttl", "4s"]);
    let mut waiter = real.pipe(&["pipe", "--label", MARKUP, "--ttl", "10m"]);
    holder.done(json!({ "op": "acquire", "key": MARKUP, "value": format!("{MARKUP}\u{202e}") }));
    waiter.send(json!({ "op": "acquire", "key": MARKUP, "wait_ms": 600_000 }));
    browser.click("#keys a", MARKUP);
    browser.sees(".timeline .good", "victim");
    browser.sees("#detail td", &format!("1. {MARKUP}"));
    browser.sees("#detail td", &format!("{MARKUP}\\u202e"));
    assert_eq!(browser.count("body script, img, .timeline .bad"), 0);
    holder.signal(Signal::KILL);
    browser.sees(".timeline .bad", "victim");
    browser.sees(".timeline .bad", "lease expired");
    browser.sees(".timeline .good", MARKUP);
    browser.sees(".timeline > :first-child", "victim");
    browser.click("#detail a", "Recent losses");
    browser.sees("#detail tr:has(a)", "victim");

    let work = real.command(&["group", "run", "orders", "--partitions", "2", "--", "sleep", "600"]);
    let _worker = Process::spawn(work).expect("it starts");
    browser.click(".chips a", "orders");
    browser.click(".partitions .worker-0", "1");
    browser.sees("#detail h2", "orders/{group}/1");

    browser.sees("#freshness", "Live");
    let leader = real.0.wait_leader(0, PATIENCE).expect("a leader");
    let followers: Vec<u64> = real.0.ids().filter(|node| *node != leader).collect();
    for node in &followers {
        real.0.kill(*node).expect("it runs");
    }
    browser.sees("#status", "No quorum");
    browser.sees("#keys.stale", MARKUP);
    // The survivor knows the age of its state unless it has only just become the leader.
    let knows_age = text(&real.run(&["ls", "--stale"]).stdout).contains("ms old");
    browser.sees("#alert", if knows_age { "at least as new as" } else { "cannot tell how old" });
    browser.sees("#detail", "The history is not available");
    real.0.revive(followers[0]).expect("it starts");
    browser.sees("#freshness", "Live");
    ui.process.signal(Signal::INT).expect("it runs");
    assert!(ui.process.wait(PATIENCE).expect("it ends").success());
    browser.sees("#alert", "leasehold ui does not answer");
}

#[test]
#[ignore = "slow"]
fn slow_a_browser_keeps_the_holder_in_view_despite_many_losses_and_a_long_name() {
    let Some(browser) = Browser::start() else { return };
    let (real, key) = (Real::start(), "W".repeat(500));
    // Each command has its own label.
    for _ in 0..13 {
        real.run(&["lock", &key, "--", "sh", "-c", "kill -9 $$"]);
    }
    let label = "billing/invoicer@invoicer-7d9f8b6c5d-x2k4p:survivor";
    let mut holder = real.pipe(&["pipe", "--label", label, "--ttl", "10m"]);
    holder.done(json!({ "op": "acquire", "key": key }));
    let ui = Ui::start_with(real.command(&[]), &[&key]);
    browser.open(&ui.url);
    browser.click("#keys a", &key);
    browser.sees(".timeline > span", "2 others");
    browser.sees(".timeline > span > :last-child", "x2k4p:survivor");
    assert_eq!(browser.horizontal_overflow(".timeline > span"), 0);
    browser.sees("#identity", &key);
    assert_eq!(browser.horizontal_overflow("html"), 0);
}

#[test]
#[ignore = "slow"]
fn slow_a_browser_searches_50_000_keys() {
    let Some(browser) = Browser::start() else { return };
    let (cluster, _, mut wire) = bare::at_leader(Spec { nodes: 1, ..bare::calm() });
    let wants: Vec<_> = (0..50_000).map(|it| bare::exclusive(&format!("job/{it:05}"))).collect();
    for wants in wants.chunks(4000) {
        let lease = bare::open_lease(&mut wire, 600_000);
        for (number, wants) in (1..).zip(wants.chunks(64)) {
            bare::outcome(&mut wire, &lease.acquire_all(number, wants, (0, 0)));
        }
    }
    let ui = Ui::start(cluster.command_line().expect("it is built"));
    browser.open(&ui.url);
    browser.sees("#count", "50,000 keys");
    assert_eq!(browser.count("#keys tbody tr"), 100);
    browser.click("#next", "Next");
    browser.sees("#keys a", "job/00199");
    browser.search("JOB /4999");
    browser.sees("#count", "10 of 50,000 keys");
    browser.click("#keys a", "job/49999");
    browser.sees(".timeline .good", "still held");
}
