//! `mutants` tests the tests. It plants faults, one at a time, by applying patches to a copy of the
//! workspace, runs the test that each patch names, and prints the results.
//!
//! - A failure counts only if the test passes without the patch. Otherwise, or if a patch does not
//!   apply or build, or its test proves nothing, the verdict is INVALID (exit code 2).
//! - A fault that its test does not detect is a gap in the tests: exit code 1.
//! - A test that hangs counts as failed, after the time of `Program::limit`.
//! - Everything is built in `target/mutants`, incrementally. The tests' output is in `logs` there.

mod build;
mod patches;
mod report;
mod run;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;

use crate::patches::{Fault, Program, Tree};
use crate::report::{Finding, Findings};
use crate::run::{Ending, Run};

#[derive(Parser)]
#[command(about = "Plants faults, one at a time, and shows which test notices each")]
struct Cli {
    /// Try only these faults, separated by commas.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// List the faults.
    #[arg(long)]
    list: bool,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    match patches::load().and_then(|faults| mutants(&cli, &faults)) {
        Ok(verdict) => verdict,
        Err(error) => {
            eprintln!("INVALID: {error}");
            ExitCode::from(2)
        }
    }
}

fn mutants(cli: &Cli, faults: &[Fault]) -> io::Result<ExitCode> {
    if cli.list {
        for fault in faults {
            println!("{:32} {:8} {}", fault.name, fault.rule, fault.breaks);
        }
        return Ok(ExitCode::SUCCESS);
    }
    let chosen = choose(faults, &cli.only)?;
    let root = workspace();
    let target = root.join("target/mutants");
    let mut findings = Findings::default();
    let mut tried = Vec::new();
    for fault in chosen {
        let finding = plant(root, &target, fault).unwrap_or_else(|error| invalid(&error));
        println!("{}: {finding}", fault.name);
        tried.push((fault, finding));
    }
    // The control runs come last, so that the simulator repeats only the seed that failed.
    let mut control = Control { tree: Tree::copy(root, &target)?, endings: BTreeMap::new() };
    for (fault, mut finding) in tried {
        if let Finding::Caught { test, .. } = &finding
            && let Err(error) = control.passes(&target, fault.program.narrowed_to(test))
        {
            finding = invalid(&error);
            println!("{}: {finding}", fault.name);
        }
        findings.put(fault, finding);
    }
    let summary = findings.summary(faults);
    println!("{summary}");
    Ok(ExitCode::from(summary.exit_code()))
}

fn choose<'a>(faults: &'a [Fault], only: &[String]) -> io::Result<Vec<&'a Fault>> {
    if let Some(name) = only.iter().find(|name| faults.iter().all(|fault| fault.name != **name)) {
        return Err(io::Error::other(format!("there is no fault {name}; see --list")));
    }
    Ok(faults.iter().filter(|fault| only.is_empty() || only.contains(&fault.name)).collect())
}

fn workspace() -> &'static Path {
    let mut dirs = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    dirs.find(|dir| dir.join("Cargo.lock").is_file()).expect("the crate lies in the workspace")
}

fn invalid(error: &io::Error) -> Finding {
    Finding::Invalid { why: error.to_string() }
}

/// Runs the test that a patch names in a copy of the workspace with the patch applied.
fn plant(root: &Path, target: &Path, fault: &Fault) -> io::Result<Finding> {
    let tree = Tree::copy(root, target)?;
    tree.apply(&fault.name)?;
    let Run { ending, seconds } = run::run(&tree.path, target, &fault.program, &fault.name)?;
    match ending {
        Ending::Red { test } => Ok(Finding::Caught { test, seconds }),
        Ending::Green => Ok(Finding::Missed),
        Ending::Invalid => Err(io::Error::other("the program ran no test, or proved nothing")),
    }
}

/// The runs without a patch.
struct Control {
    tree: Tree,
    endings: BTreeMap<Program, Ending>,
}

impl Control {
    /// Fails unless the program passes. Each program is run once.
    fn passes(&mut self, target: &Path, program: Program) -> io::Result<()> {
        let ending = match self.endings.get(&program) {
            Some(ending) => ending.clone(),
            None => run::run(&self.tree.path, target, &program, "control")?.ending,
        };
        let verdict = match &ending {
            Ending::Green => Ok(()),
            Ending::Red { test } => Err(format!("{program} fails without the patch: {test}")),
            Ending::Invalid => Err(format!("{program} proves nothing without the patch")),
        };
        self.endings.insert(program, ending);
        verdict.map_err(io::Error::other)
    }
}
