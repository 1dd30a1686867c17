//! The binary from outside: exit codes, refusals, and the local cluster of `dev`.
#![allow(clippy::unwrap_used, reason = "helpers of tests")]

use std::fs::{self, File};
use std::hint::spin_loop;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{available_parallelism, scope, sleep, yield_now};
use std::time::Duration;

use leasehold_harness::clock::Deadline;
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::ports;
use leasehold_server::exit::Exit;
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};

/// A process that has not ended by then never will.
const STOP_LIMIT: Duration = Duration::from_mins(1);

/// How long the processors are busy beside a cluster.
const BUSY_FOR: Duration = Duration::from_secs(8);

/// A process that is killed and waited for at the end of its test, whatever happens.
struct Guard(Child);

impl Guard {
    /// Returns the standard error of a process that has ended, unless a test has taken it.
    fn said(&mut self) -> String {
        self.0.stderr.take().map(|stderr| io::read_to_string(stderr).unwrap()).unwrap_or_default()
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn leaseholdd(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_leaseholdd"));
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Asserts an exit code and that standard error has every part.
fn refused(args: &[&str], exit: Exit, parts: &[&str]) {
    let output = leaseholdd(args).run();
    let text = output.stderr();
    assert_eq!(output.status.code(), Some(exit.code().into()), "{args:?}: {text}");
    for part in parts {
        assert!(text.contains(part), "{args:?} does not say {part}: {text}");
    }
}

/// Flags of a single node in `dir`, on ports that were free.
fn flags(dir: &Path) -> Vec<String> {
    let listens = ["client-listen", "peer-listen", "admin-listen"]
        .map(|name| format!("--{name}={}", ports::free(&mut Vec::new()).unwrap()));
    let dir = dir.join("data");
    let own =
        ["start".to_owned(), "--node-id=1".to_owned(), format!("--data-dir={}", dir.display())];
    own.into_iter().chain(listens).collect()
}

fn refs(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

/// Returns the answer of a node's port for operators; an empty one if there is none.
fn ask(admin: &str, path: &str) -> String {
    let Ok(mut stream) = TcpStream::connect(admin) else { return String::new() };
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    let mut reply = String::new();
    let answered =
        stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut reply));
    answered.map(|_| reply).unwrap_or_default()
}

fn is_ready(admin: &str) -> bool {
    ask(admin, "/readyz").starts_with("HTTP/1.1 200")
}

fn start(flags: &[String]) -> Guard {
    let mut process = Guard(leaseholdd(&refs(flags)).spawn().unwrap());
    let admin = flags.iter().find_map(|flag| flag.strip_prefix("--admin-listen=")).unwrap();
    while !is_ready(admin) {
        let ended = process.0.try_wait().unwrap();
        assert!(ended.is_none(), "ended before it was ready: {ended:?}: {}", process.said());
        yield_now();
    }
    process
}

fn stop(mut process: Guard) {
    kill_process(Pid::from_child(&process.0), Signal::TERM).unwrap();
    let limit = Deadline::after(STOP_LIMIT);
    let status = loop {
        if let Some(status) = process.0.try_wait().unwrap() {
            break status;
        }
        assert!(!limit.passed(), "it does not end");
        sleep(Duration::from_millis(1));
    };
    assert_eq!(status.code(), Some(0), "{}", process.said());
}

#[test]
fn a_wrong_configuration_exits_with_2_and_names_everything() {
    let parts = ["heartbeat-ms: 50 must be at most a third of election-min-ms (100)", "2 problem"];
    let own = ["start", "--node-id", "1", "--data-dir", "d"];
    let timings = ["--heartbeat-ms", "50", "--election-min-ms", "100", "--election-max-ms", "90"];
    refused(&[&own[..], &timings[..]].concat(), Exit::Usage, &parts);
    refused(&["start", "--shrads", "1"], Exit::Usage, &["--shrads"]);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("c.toml");
    fs::write(&file, "node-id = 1\ndata-dir = \"d\"\nshrads = 1\n").unwrap();
    let file = file.to_str().unwrap();
    refused(&["start", "--config", file], Exit::Usage, &["shrads: no such key", file]);
    refused(&["check-config", "--config", file], Exit::Usage, &["shrads: no such key"]);
    fs::write(file, "node-id = 1\ndata-dir = \"d\"\n").unwrap();
    assert_eq!(leaseholdd(&["check-config", "--config", file]).run().status.code(), Some(0));
}

#[test]
fn a_second_server_on_a_directory_is_refused_with_the_pid_and_a_killed_one_blocks_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let first_flags = flags(dir.path());
    for _ in 0..3 {
        let first = start(&first_flags);
        let pid = format!("process {}", first.0.id());
        let other_ports = flags(dir.path());
        refused(&refs(&other_ports), Exit::DataDirInUse, &[&pid, "data"]);
        // Killed by the guard.
        drop(first);
    }
    stop(start(&first_flags));
}

#[test]
fn a_port_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let own = flags(dir.path());
    let admin = own.iter().find_map(|flag| flag.strip_prefix("--admin-listen=")).unwrap();
    let _taken = TcpListener::bind(admin).unwrap();
    refused(&refs(&own), Exit::PortInUse, &["admin-listen", admin, "another process"]);
}

#[test]
fn a_foreign_directory_is_refused_with_both_values() {
    let dir = tempfile::tempdir().unwrap();
    let own = flags(dir.path());
    stop(start(&own));
    let mut other = own.clone();
    other.push("--cluster=other".to_owned());
    refused(&refs(&other), Exit::DataDirForeign, &["cluster leasehold", "cluster other"]);
    let mut other = own.clone();
    other.push("--cores=2".to_owned());
    refused(&refs(&other), Exit::DataDirForeign, &["a core count of 1", "a core count of 2"]);
    let mut other = own.clone();
    other[1] = "--node-id=2".to_owned();
    refused(&refs(&other), Exit::DataDirForeign, &["node-id 1", "node-id 2"]);
    stop(start(&own));
}

/// Whoever reads the log by a program must learn from it why the node ended.
#[test]
fn the_reason_of_the_end_has_the_format_of_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut flags = flags(dir.path());
    stop(start(&flags));
    flags.extend(["--cluster=other".to_owned(), "--log-format=json".to_owned()]);
    let text = leaseholdd(&refs(&flags)).run().stderr();
    let mut lines = text.lines().map(|line| serde_json::from_str(line).expect(line));
    let last: serde_json::Value = lines.next_back().expect("a line");
    assert_eq!(last["level"], "ERROR", "{last}");
    assert!(last["message"].as_str().unwrap().contains("cluster other"), "{last}");
}

/// A missing log is not started anew: the node would forget its votes, and all tokens would be
/// issued again.
#[test]
fn a_lost_log_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let flags = flags(dir.path());
    stop(start(&flags));
    let (log, aside) = (dir.path().join("data/core-0"), dir.path().join("aside"));
    fs::rename(&log, &aside).unwrap();
    let words = ["core-0", "has no log", "file system mounted", "backup"];
    refused(&refs(&flags), Exit::DataDirUnusable, &words);
    // As when a file system is not mounted, or has lost its files.
    fs::create_dir(&log).unwrap();
    refused(&refs(&flags), Exit::DataDirUnusable, &words);
    assert_eq!(fs::read_dir(&log).unwrap().count(), 0, "something was begun");
    fs::remove_dir(&log).unwrap();
    fs::rename(&aside, &log).unwrap();
    stop(start(&flags));
}

/// Some cores may learn of the cluster's founding, others of the stop. All of them must agree.
#[test]
fn a_node_of_several_cores_can_be_stopped_while_its_cluster_is_born() {
    for _ in 0..5 {
        let dir = tempfile::tempdir().unwrap();
        let mut flags = flags(dir.path());
        flags.extend(["--cores=3".to_owned(), "--shards=3".to_owned()]);
        let mut process = Guard(leaseholdd(&refs(&flags)).spawn().unwrap());
        while !dir.path().join("data/birth").exists() {
            assert!(process.0.try_wait().unwrap().is_none(), "it ended by itself");
            yield_now();
        }
        stop(process);
    }
}

struct Dev {
    process: Guard,
    endpoints: String,
    dir: tempfile::TempDir,
}

fn dev() -> Dev {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().join("cluster");
    let args = ["dev", "--port", "0", "--nodes", "3", "--dir", place.to_str().unwrap()];
    let mut process = Guard(leaseholdd(&args).spawn().unwrap());
    let mut endpoints = String::new();
    BufReader::new(process.0.stdout.take().unwrap()).read_line(&mut endpoints).unwrap();
    assert!(!endpoints.is_empty(), "it ended before it was ready: {}", process.said());
    Dev { process, endpoints, dir }
}

/// Returns once no process uses any node's data directory.
fn wait_until_free(dir: &tempfile::TempDir) {
    for node in 1..=3 {
        let dir = File::open(dir.path().join(format!("cluster/node-{node}"))).unwrap();
        flock(&dir, FlockOperation::LockExclusive).unwrap();
    }
}

#[test]
fn dev_prints_endpoints_and_stops_its_nodes() {
    let Dev { mut process, endpoints, dir } = dev();
    let mut stderr = process.0.stderr.take().unwrap();
    let list = endpoints.strip_prefix("LEASEHOLD_ENDPOINTS=").unwrap().trim_end();
    assert_eq!(list.split(',').count(), 3, "{list}");
    stop(process);
    let mut said = String::new();
    stderr.read_to_string(&mut said).unwrap();
    assert!(said.contains("all nodes are ready") && !said.contains("is killed"), "{said}");
    wait_until_free(&dir);
    let log = fs::read_to_string(dir.path().join("cluster/node-3.log")).unwrap();
    assert!(!log.contains("panicked"), "{log}");
}

/// 127.0.0.2 stands for a container's address: a node on 127.0.0.1 does not answer there.
#[test]
fn an_exposed_dev_answers_at_another_address_and_says_that_it_has_no_protection() {
    let mut process = Guard(leaseholdd(&["dev", "--expose", "--port", "0"]).spawn().unwrap());
    let mut endpoints = String::new();
    BufReader::new(process.0.stdout.take().unwrap()).read_line(&mut endpoints).unwrap();
    let port: u16 = endpoints
        .trim_end()
        .strip_prefix("LEASEHOLD_ENDPOINTS=127.0.0.1:")
        .unwrap()
        .parse()
        .unwrap();
    assert!(is_ready(&format!("127.0.0.2:{}", port + 2)));
    TcpStream::connect(("127.0.0.2", port)).unwrap();
    let mut stderr = process.0.stderr.take().unwrap();
    stop(process);
    let mut said = String::new();
    stderr.read_to_string(&mut said).unwrap();
    assert!(said.contains("can take any lock"), "{said}");
}

#[test]
fn nodes_of_a_killed_dev_end_with_it() {
    let Dev { mut process, dir, .. } = dev();
    process.0.kill().unwrap();
    wait_until_free(&dir);
}

/// Developers compile beside their cluster.
#[test]
fn a_dev_cluster_keeps_its_leader_beside_busy_programs() {
    let dev = dev();
    let clients = dev.endpoints.strip_prefix("LEASEHOLD_ENDPOINTS=").unwrap().trim_end();
    let admin = |client: &str| {
        let (host, port) = client.rsplit_once(':').unwrap();
        // A node's three ports follow each other.
        format!("{host}:{}", port.parse::<u16>().unwrap() + 2)
    };
    let admins: Vec<_> = clients.split(',').map(admin).collect();
    let term = || {
        let pages = admins.iter().map(|admin| ask(admin, "/metrics"));
        let term = |page: String| {
            let of = "leasehold_shard_term{shard=\"0\"} ";
            page.lines().find_map(|line| line.strip_prefix(of)?.parse::<u64>().ok())
        };
        pages.map(|page| term(page).expect("it is shown")).max().unwrap()
    };
    while !admins.iter().all(|admin| is_ready(admin)) {
        sleep(Duration::from_millis(10));
    }
    let before = term();
    let busy = AtomicBool::new(true);
    scope(|scope| {
        for _ in 0..2 * available_parallelism().unwrap().get() {
            scope.spawn(|| {
                while busy.load(Ordering::Relaxed) {
                    spin_loop();
                }
            });
        }
        sleep(BUSY_FOR);
        busy.store(false, Ordering::Relaxed);
    });
    let elections = term() - before;
    println!("{elections} elections");
    assert!(elections <= 1, "{elections} elections in {BUSY_FOR:?}");
    stop(dev.process);
}

/// Starts a node that may have `limit` threads. Returns false if it says that they are too few.
fn runs_with_threads(limit: u32, io: &str) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let flags = flags(dir.path());
    let admin = flags.iter().find_map(|flag| flag.strip_prefix("--admin-listen=")).unwrap();
    // The limit counts all threads of a real user, and does not bind root or its capabilities.
    let user = 3_000_000 + std::process::id();
    let mut command = Command::new("setpriv");
    command.args([&format!("--ruid={user}"), "--bounding-set=-all", "--inh-caps=-all"]);
    command.args(["prlimit", &format!("--nproc={limit}"), env!("CARGO_BIN_EXE_leaseholdd")]);
    command.args(&flags).args([&format!("--io={io}"), "--wal-segment-mib=8"]);
    let mut process = Guard(command.stderr(Stdio::piped()).spawn().unwrap());
    let (deadline, mut is_stopping) = (Deadline::after(STOP_LIMIT), false);
    let status = loop {
        if let Some(status) = process.0.try_wait().unwrap() {
            break status;
        }
        if !is_stopping && is_ready(admin) {
            is_stopping = true;
            kill_process(Pid::from_child(&process.0), Signal::TERM).unwrap();
        }
        assert!(!deadline.passed(), "{io}, {limit} threads: it hangs");
        sleep(Duration::from_millis(5));
    };
    let said = process.said();
    let names_limit = said.contains(&format!("`ulimit -u` (now {limit})"));
    let is_refused = status.code() == Some(Exit::ThreadLimit.code().into()) && names_limit;
    assert!(status.success() || is_refused, "{io}, {limit} threads: {status}: {said}");
    assert!(!said.contains("panicked"), "{said}");
    status.success()
}

#[test]
#[ignore = "external"]
fn every_limit_of_threads_that_is_too_low_is_named() {
    if !leasehold_harness::skip::installed(&["setpriv", "prlimit"]) {
        return;
    }
    for io in ["auto", "epoll"] {
        let needed = (1..40).find(|limit| runs_with_threads(*limit, io));
        assert!(needed.is_some_and(|needed| needed > 8), "{io}: {needed:?}");
    }
}
