//! Every way in which work ends, in every client: the lock passes on only after the work has stopped.
//!
//! Each program in `tests/endings` takes `ADDRESS KEY TTL_MS LOCK_DELAY_MS ENDING`. It acquires the key, prints
//! `working`, and begins a step that nothing can interrupt: it reads a line. After INT, a library's main thread closes
//! the client. Errors and cancellations come at the end of the step.
//!
//! The same rules must not hit correct programs. Those are in `client-rs/cli/tests/cli/correct_programs.rs`,
//! `client-rs/tests/client/failures.rs`, `python/tests/test_correct_programs.py` and Java's `EndingTest`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::{self, sleep};
use std::time::Duration;

use leasehold::blocking::Client;
use leasehold_harness::bare::until;
use leasehold_harness::clock::now_ns;
use leasehold_harness::command::Printed as _;
use leasehold_harness::languages::{go, java};
use leasehold_harness::process::{Process, binary, tool};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use self::Then::{Absent as X, Delayed as D, Free as F};
use super::driver::Language;
use super::scene::{LONG_TTL, SHORT_TTL, one_node};
use super::servers::Servers;
use crate::support::{Build, build, command, is_installed, package_dir};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Return,
    Error,
    Cancellation,
    /// The work fails at once, while another thread takes the step.
    Timeout,
    SignalToProcess,
    SignalToGroup,
    /// By another thread.
    Close,
    Crash,
}

/// What follows the end of the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    Free,
    /// The lock-delay.
    Delayed,
    /// The program says itself when its work has ended, or the client stops it.
    Absent,
}

const CLIENTS: [&str; 8] = ["Rust", "C", "C++", "Python", "Java", "Go", "lock", "pipe"];

#[rustfmt::skip]
const TABLE: [(Ending, [Then; CLIENTS.len()]); 8] = [
    (Ending::Return,          [F, F, F, F, F, F, F, F]),
    (Ending::Error,           [D, F, D, D, D, D, D, D]),
    (Ending::Cancellation,    [D, D, D, D, D, D, D, D]),
    (Ending::Timeout,         [D, X, D, D, D, D, X, X]),
    (Ending::SignalToProcess, [D, D, D, D, D, D, F, F]),
    (Ending::SignalToGroup,   [D, D, D, D, D, D, F, F]),
    (Ending::Close,           [D, D, D, D, D, D, F, F]),
    (Ending::Crash,           [D, D, D, D, D, D, D, D]),
];

/// How long a step goes on after its ending has begun.
const STEP: Duration = Duration::from_secs(2);
/// For a key that must become free, the lock-delay is longer than the wait.
const SHORT_DELAY: Duration = Duration::from_secs(2);
const WAIT: Duration = Duration::from_secs(45);
const LONG_DELAY: Duration = Duration::from_mins(1);

fn source(name: &str) -> PathBuf {
    package_dir().join("tests/endings").join(name)
}

fn script(interpreter: &str, name: &str) -> Command {
    let mut script = command(interpreter.as_ref());
    script.arg(source(name)).env("LEASEHOLD", binary("leasehold").expect("it is built"));
    script.env("PYTHONPATH", package_dir().join("python")).env("PYTHONDONTWRITEBYTECODE", "1");
    script
}

/// Returns how to start a client's program, unless its toolchain is missing.
fn program(client: &str) -> Option<Box<dyn Fn() -> Command>> {
    let native = |path: PathBuf| Box::new(move || command(&path)) as Box<dyn Fn() -> Command>;
    Some(match client {
        "Rust" => native(tool("examples/ending").expect("it is built")),
        "C" => native(build(&source("ends.c"), Build::CShared)),
        "C++" if is_installed("g++") => native(build(&source("ends.cpp"), Build::CppStatic)),
        "Python" if is_installed("python3") => Box::new(|| script("python3", "ending.py")),
        "Java" if java::installed() => {
            let program = java::build(&[source("Ending.java")]);
            Box::new(move || program.command("Ending"))
        }
        "Go" if go::installed() => {
            let program = go::build(&[source("ending.go")]);
            Box::new(move || program.command())
        }
        "lock" => Box::new(|| script("bash", "lock.sh")),
        "pipe" => Box::new(|| script("bash", "pipe.sh")),
        _ => return None,
    })
}

/// Runs one cell of the table, whose key is its name. Returns what is wrong.
fn run(
    rival: &Client,
    mut program: Command,
    key: &str,
    ending: Ending,
    then: Then,
) -> Result<(), String> {
    let ttl = if ending == Ending::Crash { SHORT_TTL } else { LONG_TTL };
    let delay = if then == Then::Free { LONG_DELAY } else { SHORT_DELAY };
    program.arg(key).args([ttl, delay].map(|time| time.as_millis().to_string()));
    program
        .arg(format!("{ending:?}"))
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut process = Process::spawn(program).expect("it starts");
    let (mut input, mut line) = (process.child().stdin.take().expect("piped"), String::new());
    let mut output = BufReader::new(process.child().stdout.take().expect("piped"));
    output.read_line(&mut line).expect("text");
    if line != "working\n" {
        return Err(format!("it says {line:?}"));
    }
    let pid = Pid::from_raw(process.pid().cast_signed()).expect("not 0");
    let session = rival.session(LONG_TTL).expect("in range");
    let mut stopped_ns = now_ns();
    match ending {
        Ending::SignalToProcess => kill_process(pid, Signal::INT).expect("it runs"),
        Ending::SignalToGroup => kill_process_group(pid, Signal::INT).expect("it runs"),
        Ending::Crash => kill_process(pid, Signal::KILL).expect("it runs"),
        _ => {}
    }
    if ending != Ending::Crash {
        sleep(STEP);
        // A lock-delay that had begun would refuse with another code.
        let refusal = session.lock(key).wait(Duration::ZERO).acquire().err();
        if refusal.is_none_or(|error| error.code() != leasehold::error::ErrorCode::HELD) {
            return Err("the lock has ended under running work".to_owned());
        }
        stopped_ns = now_ns();
        writeln!(input).map_err(|_| "the work was cut short")?;
    }
    let taken = session.lock(key).wait(WAIT).acquire();
    drop(taken.map_err(|error| format!("the key stays taken: {error}"))?);
    if then == Then::Delayed && Duration::from_nanos(now_ns() - stopped_ns) < delay {
        return Err("no lock-delay has followed".to_owned());
    }
    Ok(())
}

#[test]
#[ignore = "external"]
fn a_lock_passes_on_only_after_its_work_has_stopped() {
    let programs = CLIENTS.map(program);
    let servers = Servers::start(one_node());
    let rival = &Client::with_config(servers.cluster.client_config()).expect("connected");
    let faults: Vec<String> = thread::scope(|scope| {
        let mut cells = Vec::new();
        for (ending, row) in TABLE {
            for ((client, program), then) in CLIENTS.iter().zip(&programs).zip(row) {
                let program = program.as_ref().filter(|_| then != Then::Absent);
                let Some(mut program) = program.map(|start| start()) else { continue };
                let language = if *client == "Go" { Language::Go } else { Language::Rust };
                program.arg(servers.addresses(language));
                let key = format!("{client}/{ending:?}");
                cells.push(scope.spawn(move || {
                    run(rival, program, &key, ending, then).err().map(|why| format!("{key}: {why}"))
                }));
                // All programs at once would starve those with a short TTL.
                sleep(Duration::from_millis(100));
            }
        }
        cells.into_iter().filter_map(|cell| cell.join().expect("no panic")).collect()
    });
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
#[ignore = "external"]
fn only_a_success_reads_as_released() {
    let programs = CLIENTS.map(program);
    let servers = Servers::start(one_node().flag("record-prefixes", "*"));
    let cluster = &servers.cluster;
    let mut faults = Vec::new();
    for ((ending, row), delay) in TABLE[..3].iter().flat_map(|row| [(row, "0"), (row, "100")]) {
        let cells = CLIENTS.iter().zip(&programs).zip(row);
        let cells =
            cells.filter_map(|((client, program), then)| Some((client, program.as_ref()?(), then)));
        let started = cells.map(|(client, mut program, then)| {
            let key = format!("{client}/{ending:?}/{delay}");
            let language = if *client == "Go" { Language::Go } else { Language::Rust };
            program.arg(servers.addresses(language)).args([
                &key,
                "60000",
                delay,
                &format!("{ending:?}"),
            ]);
            program.stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0);
            let mut process = Process::spawn(program).expect("it starts");
            writeln!(process.child().stdin.as_ref().expect("piped")).expect("it runs");
            (key, then, process)
        });
        for (key, then, _process) in started.collect::<Vec<_>>() {
            let is_end = |line: &&str| line.contains(&format!(r#""event":"ended","key":"{key}""#));
            until(&key, || cluster.log(1).lines().any(|line| is_end(&line)));
            let line = cluster.log(1).lines().find(is_end).expect("it was there").to_owned();
            let is_loss = cluster.cli(&["history", "--losses", &key]).text().contains("abandoned");
            // Rust's program drops its guard after an error.
            let (has_failed, is_dropped) = (*then == Then::Delayed, key == "Rust/Error/0");
            let word = if is_dropped { "dropped" } else { "abandoned" };
            if line.contains(word) != has_failed || is_loss != (has_failed && !is_dropped) {
                faults.push(format!("a loss: {is_loss}; {line}"));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
