//! Runs many seeds, each in its own process, and judges all of them together.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::process::{Child, Command, ExitCode, Output, Stdio};

use crate::coverage::Total;

/// Number of new seeds, from the first on, that run twice.
const TWICE: usize = 2;

/// Maximum number of child processes at a time.
const CHILDREN_MAX: usize = 8;

/// Seeds that are added at most, while something has not happened. The rarest effects come with one
/// seed in 17, so a batch of 40 misses each of them about every tenth time.
const EXTRA_MAX: usize = 160;

/// Directory of seeds that once found something, one per file. The first word of a file is the
/// seed.
const KEPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/seeds");

/// The seeds to run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seeds {
    pub(crate) from: u64,
    pub(crate) count: u64,
    pub(crate) with_kept: bool,
}

impl Default for Seeds {
    fn default() -> Self {
        Self { from: 0, count: 40, with_kept: true }
    }
}

/// A run in its own process.
struct Running {
    seed: u64,
    child: Child,
}

/// The result of all runs so far.
#[derive(Default)]
struct Verdict {
    total: Total,
    hashes: BTreeMap<u64, String>,
    failed: BTreeSet<u64>,
    /// Runs that prove nothing: too little happened, or the run was not repeatable.
    invalid: BTreeSet<u64>,
}

impl Seeds {
    pub(crate) fn run(self) -> ExitCode {
        let fresh: Vec<u64> = (self.from..self.from + self.count).collect();
        let mut all = if self.with_kept { kept() } else { Vec::new() };
        all.extend(fresh.iter().take(TWICE));
        all.extend(&fresh);
        let children = std::thread::available_parallelism().map_or(2, usize::from);
        let children = children.min(CHILDREN_MAX);
        let mut verdict = Verdict::default();
        verdict.run(&all, children);
        let extra: Vec<u64> = (self.from + self.count..).take(EXTRA_MAX).collect();
        for seeds in extra.chunks(children) {
            if verdict.needs_more() {
                verdict.run(seeds, children);
            }
        }
        verdict.end()
    }
}

/// Returns the seeds of the files in `seeds/`, sorted by file name.
fn kept() -> Vec<u64> {
    let seed = |path: &Path| {
        let text = std::fs::read_to_string(path).expect("the file was listed");
        let word = text.split_whitespace().next().and_then(|word| word.parse().ok());
        word.unwrap_or_else(|| panic!("{}: the first word is the seed", path.display()))
    };
    let files = std::fs::read_dir(KEPT).expect("the folder of kept seeds is there");
    let paths: BTreeSet<_> = files.map(|file| file.expect("it can be listed").path()).collect();
    paths
        .iter()
        .filter(|path| path.extension().is_some_and(|end| end == "txt"))
        .map(|path| seed(path))
        .collect()
}

impl Running {
    fn start(seed: u64) -> Self {
        let this = std::env::current_exe().expect("a test has a file");
        let mut command = Command::new(this);
        command.args(["--seed", &seed.to_string()]).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self { seed, child: command.spawn().expect("the test's own file runs") }
    }
}

impl Verdict {
    /// Runs the seeds, `children` at a time, and records their results.
    fn run(&mut self, seeds: &[u64], children: usize) {
        let mut running = VecDeque::new();
        for seed in seeds {
            if running.len() == children
                && let Some(oldest) = running.pop_front()
            {
                self.take(oldest);
            }
            running.push_back(Running::start(*seed));
        }
        for run in running {
            self.take(run);
        }
    }

    /// Returns whether the batch would be invalid only because something has not happened so far.
    fn needs_more(&self) -> bool {
        let is_sound = self.failed.is_empty() && self.invalid.is_empty();
        is_sound && self.total.is_whole() && !self.total.missing().is_empty()
    }

    /// Waits for a run to end and records its result.
    fn take(&mut self, run: Running) {
        let seed = run.seed;
        let output = run.child.wait_with_output().expect("a child ends");
        let text = String::from_utf8_lossy(&output.stdout);
        if self.compare(seed, &text) {
            self.total.take(&text);
        }
        text.lines().filter(|line| !line.starts_with("covered ")).for_each(|l| println!("{l}"));
        if !output.status.success() {
            print!("{}", String::from_utf8_lossy(&output.stderr));
            println!("seed {seed}: {}", ended(&output));
            let proves_nothing = output.status.code() == Some(2);
            if proves_nothing { &mut self.invalid } else { &mut self.failed }.insert(seed);
        }
    }

    /// Compares the run's hash with that of an earlier run of the seed. Returns true if this is the
    /// first run.
    fn compare(&mut self, seed: u64, text: &str) -> bool {
        let hash = text.split("hash ").nth(1).and_then(|rest| rest.split_whitespace().next());
        let hash = hash.unwrap_or("none").to_owned();
        match self.hashes.get(&seed) {
            Some(before) if *before != hash => {
                println!("seed {seed}: two runs differ");
                self.invalid.insert(seed);
                false
            }
            Some(_) => false,
            None => {
                self.hashes.insert(seed, hash);
                true
            }
        }
    }

    fn end(self) -> ExitCode {
        self.total.print();
        let missing = self.total.missing();
        println!("failed: {:?}, invalid: {:?}", self.failed, self.invalid);
        if !self.failed.is_empty() {
            return ExitCode::from(1);
        }
        if !missing.is_empty() && self.total.is_whole() {
            println!("INVALID: never happened: {}", missing.join(", "));
        } else if !missing.is_empty() {
            println!("in so few seeds not seen: {}", missing.join(", "));
        }
        let invalid = !self.invalid.is_empty() || (!missing.is_empty() && self.total.is_whole());
        if invalid { ExitCode::from(2) } else { ExitCode::SUCCESS }
    }
}

fn ended(output: &Output) -> String {
    match output.status.code() {
        Some(101) => "the product or the simulator panicked".to_owned(),
        _ => output.status.to_string(),
    }
}
