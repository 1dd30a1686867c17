//! Runs the commands and checks the configurations.
//!
//! The commands of a document run one after the other in one shell, so that later ones see the
//! variables, files and background jobs of earlier ones. In a `console` block, commands follow a
//! `$`, and the lines below are their output: `…` stands for any text, and on a line of its own for
//! any number of lines.

mod tutorial;

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::documents::Block;
use leasehold_harness::keys::Keys;
use leasehold_harness::process::{self, Process};

/// Reads commands, each of which ends with a zero byte, and reports their exit codes. `$?` is that
/// of the command before.
const LOOP: &str = r#"exec 2>&1
status=0
while IFS= read -r -d '' command; do
    (exit "$status")
    eval "$command" </dev/null
    status=$?
    echo "exit code: $status"
done"#;
/// Begins the line with which `LOOP` reports an exit code.
const CODE: &str = "exit code: ";
/// Exceeded only by a command that hangs.
const LIMIT: Duration = Duration::from_mins(1);

/// A shell that runs the commands of one document.
struct Shell {
    input: ChildStdin,
    output: Receiver<String>,
    _process: Process,
}

/// A command with its output, as a document shows them.
#[derive(Debug, PartialEq, Eq)]
struct Shown {
    command: String,
    output: Vec<String>,
}

impl Shell {
    fn start(cluster: &Cluster, home: &Path) -> Self {
        let programs = process::binary("leasehold").expect("it is built");
        let programs = programs.parent().expect("a directory").display().to_string();
        let path = std::env::var("PATH").expect("it is set");
        let mut command = Command::new("bash");
        command.args(["--norc", "--noprofile", "-c", LOOP]).current_dir(home);
        command.env("PATH", format!("{programs}:{path}"));
        command.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
        command.env("LEASEHOLD_SECRET_FILE", cluster.secret_file());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command).expect("bash starts");
        let input = process.child().stdin.take().expect("piped");
        let lines = BufReader::new(process.child().stdout.take().expect("piped")).lines();
        let (sender, output) = channel();
        // Ends with the shell and its background jobs, or when nobody listens any more.
        std::thread::spawn(move || {
            lines.map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { input, output, _process: process }
    }

    /// Runs a command and waits for the output that is shown. Returns the exit code, or everything
    /// that was printed if that is something else.
    fn run(&mut self, shown: &Shown) -> Result<i32, Vec<String>> {
        // A busy machine can make a node sick for a while, so a reader would ask again.
        let (may_repeat, deadline) =
            (shown.command.starts_with("leasehold status"), Deadline::after(LIMIT));
        write!(self.input, "{}\0", shown.command).expect("the shell reads");
        let (mut printed, mut code) = (Vec::new(), None);
        loop {
            if let Some(code) = code
                && fits(&shown.output, &printed)
            {
                return Ok(code);
            }
            if code.is_some() && may_repeat && !deadline.passed() {
                std::thread::sleep(process::POLL);
                write!(self.input, "{}\0", shown.command).expect("the shell reads");
                (printed, code) = (Vec::new(), None);
            }
            let Ok(line) = self.output.recv_timeout(LIMIT) else { return Err(printed) };
            match line.strip_prefix(CODE) {
                Some(number) => code = Some(number.parse().expect("a number")),
                None => printed.push(line),
            }
        }
    }
}

/// Whether lines were printed as they are shown.
fn fits(shown: &[String], printed: &[String]) -> bool {
    match shown.split_first() {
        None => printed.is_empty(),
        Some((first, rest)) if first == "…" => {
            (0..=printed.len()).any(|skipped| fits(rest, &printed[skipped..]))
        }
        Some((first, rest)) => printed
            .split_first()
            .is_some_and(|(line, others)| line_fits(first, line) && fits(rest, others)),
    }
}

fn line_fits(shown: &str, printed: &str) -> bool {
    let Some((before, after)) = shown.split_once('…') else { return shown == printed };
    let Some(rest) = printed.strip_prefix(before) else { return false };
    let borders = rest.char_indices().map(|(at, _)| at).chain([rest.len()]);
    borders.into_iter().any(|at| line_fits(after, &rest[at..]))
}

/// Returns the commands of a block.
fn commands(block: &Block) -> Vec<Shown> {
    let mut commands: Vec<Shown> = Vec::new();
    for line in block.text.lines() {
        let command = if block.language == "sh" { Some(line) } else { line.strip_prefix("$ ") };
        match (command, commands.last_mut()) {
            (Some(command), _) => {
                commands.push(Shown { command: command.to_owned(), output: Vec::new() });
            }
            (None, Some(last)) => last.output.push(line.to_owned()),
            (None, None) => panic!("{}: output without a command", block.place),
        }
    }
    commands
}

#[test]
fn commands_do_what_the_client_pages_show() {
    run_pages(|place| place.starts_with("docs/use/"));
}

#[test]
#[ignore = "slow"]
fn slow_commands_do_what_the_operating_pages_show() {
    run_pages(|place| place.starts_with("docs/operate/"));
}

#[test]
#[ignore = "slow"]
fn slow_commands_do_what_the_other_pages_show() {
    run_pages(|place| !place.starts_with("docs/use/") && !place.starts_with("docs/operate/"));
}

/// Runs the commands of the selected pages, each page on a new cluster.
fn run_pages(is_selected: fn(&str) -> bool) {
    let _slot = process::beside_others();
    let mut pages = super::blocks(&["console", "sh"]);
    pages.retain(|blocks| is_selected(&blocks[0].place));
    assert!(!pages.is_empty(), "no selected page has commands");
    for blocks in pages {
        let cluster = Cluster::start(Spec::default()).expect("it starts");
        let home = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(home.path().join("etc")).expect("writable");
        let mut shell = Shell::start(&cluster, home.path());
        for block in blocks {
            let commands = commands(&block);
            let next = commands.iter().skip(1).map(Some).chain([None]);
            for (shown, next) in commands.iter().zip(next) {
                let command = super::moved(&shown.command, home.path());
                let run = shell.run(&Shown { command, output: shown.output.clone() });
                let place = format!("{}: {}", block.place, shown.command);
                let code = run.unwrap_or_else(|printed| panic!("{place} printed {printed:#?}"));
                // A command may fail if the document shows how.
                let fails_openly = next.is_some_and(|next| next.command == "echo $?")
                    || shown.output.first().is_some_and(|line| line != "…");
                assert!(code == 0 || fails_openly, "{place}: exit code {code}");
            }
        }
    }
}

#[test]
fn configurations_are_valid() {
    let home = tempfile::tempdir().expect("a directory");
    let keys = Keys::create(&home.path().join("etc"), "prod").expect("writable");
    keys.make(&["secret"]).expect("writable");
    std::fs::write(keys.path("permissions.toml"), "[ops]\nadmin = true").expect("writable");
    let file = home.path().join("config.toml");
    for block in super::blocks(&["toml"]).concat() {
        std::fs::write(&file, super::moved(&block.text, home.path())).expect("writable");
        let mut command = Command::new(process::binary("leaseholdd").expect("it is built"));
        let output = command.args(["check-config", "--config"]).arg(&file).run();
        let text = output.stderr();
        assert!(output.status.success(), "{}: {text}", block.place);
    }
}

#[test]
fn shown_output_may_leave_parts_out() {
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    assert!(fits(&lines("a\n…\nb … d"), &lines("a\nx\ny\nb c d")));
    assert!(fits(&lines("…"), &[]) && fits(&[], &[]));
    assert!(!fits(&lines("a"), &lines("a\nb")) && !fits(&lines("a …"), &lines("b c")));
}
