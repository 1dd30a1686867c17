//! Follows the tutorial on a cluster of `leaseholdd dev`. The tutorial kills a node, so it cannot
//! share the cluster of the other pages.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;

use leasehold_harness::documents::{self, Document};
use leasehold_harness::process::{self, Process};

use super::{LOOP, Shell, Shown, commands};

const PAGE: &str = "docs/start/tutorial.md";

/// Replaces the first terminal, and the two variables that the reader copies from there.
const START: &str = r"touch dev.log
target/debug/leaseholdd dev --port 0 >> dev.log 2>&1 &
until grep -q ^LEASEHOLD_ENDPOINTS= dev.log && grep -q 'nodes are ready' dev.log; do sleep 0.1; done
export $(grep ^LEASEHOLD_ENDPOINTS= dev.log)
cluster=$(sed -n 's/^all nodes are ready; data and logs: //p' dev.log)";

/// What the test adds after a command that contains the first text. It hides the shell's notice of
/// a killed job, and waits for what happens while a reader types the next command.
const AFTER: [(&str, &str); 2] = [
    ("anna=$!", "disown $anna"),
    ("ben=$!", "until [[ $(leasehold why report) = *Waiting* ]]; do sleep 0.1; done"),
];

/// Opens a shell in a directory that looks like a built clone. The page itself sets the `PATH`.
fn terminal(clone: &Path) -> Shell {
    let program = process::binary("leasehold").expect("it is built");
    std::fs::create_dir(clone.join("target")).expect("writable");
    symlink(program.parent().expect("a directory"), clone.join("target/debug")).expect("writable");
    symlink(documents::root().join("docs"), clone.join("docs")).expect("writable");
    let mut command = Command::new("bash");
    command.args(["--norc", "--noprofile", "-c", LOOP]).current_dir(clone).env("TMPDIR", clone);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut process = Process::spawn(command).expect("bash starts");
    let input = process.child().stdin.take().expect("piped");
    let lines = BufReader::new(process.child().stdout.take().expect("piped")).lines();
    let (sender, output) = channel();
    std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
    Shell { input, output, _process: process }
}

fn silent(command: &str) -> Shown {
    Shown { command: command.to_owned(), output: Vec::new() }
}

#[test]
#[ignore = "slow"]
fn slow_the_tutorial_survives_a_killed_holder_and_a_killed_leader() {
    let _slot = process::beside_others();
    let clone = tempfile::tempdir().expect("a directory");
    let mut shell = terminal(clone.path());
    let mut run = |shown: &Shown| {
        let command = &shown.command;
        let code = shell.run(shown).unwrap_or_else(|lines| panic!("{command} printed {lines:#?}"));
        assert!(code == 0 || !shown.output.is_empty(), "{command}: exit code {code}");
    };
    run(&silent(START));

    let text = std::fs::read_to_string(documents::root().join(PAGE)).expect("text");
    let blocks = Document { path: PAGE.to_owned(), text }.blocks();
    let mut added = 0;
    for block in blocks.iter().filter(|block| block.not_run.is_none()) {
        let is_pasted = block.language == "sh";
        for shown in if is_pasted { vec![silent(&block.text)] } else { commands(block) } {
            run(&shown);
            if let Some((_, after)) = AFTER.iter().find(|(part, _)| shown.command.contains(part)) {
                run(&silent(after));
                added += 1;
            }
        }
    }
    assert_eq!(added, AFTER.len(), "the page has lost a step");
}
