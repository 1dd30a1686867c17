//! Runs the recipes, and finds those that have ended or do no work.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use leasehold_harness::clock::Deadline;
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::documents::root;
use leasehold_harness::process::{Process, binary, tool};
use rustix::process::Signal;

use super::recipes::{RECIPES, Recipe, Start, save_programs};
use crate::site::Site;

/// Time for work to resume: a dead session may keep its keys for 15 s, and the machine may be busy.
const RESUMES_WITHIN: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(100);

const PRELUDE: &str = r#"
. ../prod/clients/ops/env
PATH=$PWD:$PATH
ADDRESS="$LEASEHOLD_ENDPOINTS?cluster=$LEASEHOLD_CLUSTER&ca=$LEASEHOLD_CA"
ADDRESS="$ADDRESS&cert=$LEASEHOLD_CERT&cert-key=$LEASEHOLD_CERT_KEY"
feed() { while echo "$1"; do sleep 0.5; done; }
"#;

/// A running recipe.
struct Program {
    recipe: Recipe,
    process: Process,
    /// The length of its log before the work that counts.
    offset: usize,
}

pub(super) struct Runner {
    dir: PathBuf,
    round: u32,
    /// By their place in the table.
    programs: BTreeMap<usize, Program>,
    /// The holders behind which recipes wait, by key.
    holders: BTreeMap<&'static str, Process>,
}

impl Runner {
    pub(super) fn new(site: &Site) -> Self {
        let dir = site.path("recipes");
        fs::create_dir(&dir).expect("writable");
        save_programs(&dir);
        for (name, built) in [
            ("leasehold", binary("leasehold")),
            ("accounts", tool("examples/accounts")),
            ("libleasehold.so.0", tool("libleasehold_c.so")),
        ] {
            symlink(built.expect("it is built"), dir.join(name)).expect("writable");
        }
        let mut compiler = Command::new("cc");
        compiler.args(["-o", "standby", "standby.c", "libleasehold.so.0", "-I"]);
        compiler.arg(root().join("client-c/include")).current_dir(&dir).succeeds();
        Self { dir, round: 0, programs: BTreeMap::new(), holders: BTreeMap::new() }
    }

    /// Starts what must be running or waiting during the next event.
    pub(super) fn prepare(&mut self) {
        self.round += 1;
        for (index, recipe) in RECIPES.iter().enumerate() {
            match recipe.start {
                Start::Service if !self.programs.contains_key(&index) => self.start(index),
                Start::Behind(key) => self.queue(index, key),
                Start::Service | Start::After => {}
            }
        }
        // A program that has not connected yet would not outlast an outage.
        let has_begun =
            |it: &Program| it.recipe.start != Start::Service || !self.log(&it.recipe).is_empty();
        assert!(soon(|| self.programs.values().all(has_begun)), "a service does not start");
    }

    /// Describes each recipe that has not worked since the event, and ends it.
    pub(super) fn failures(&mut self) -> Vec<String> {
        let mut programs = self.resume();
        let mut failed = BTreeMap::new();
        let mut pending: BTreeSet<_> = programs.keys().copied().collect();
        soon(|| {
            for (index, program) in &mut programs {
                let status = program.process.try_wait().expect("it is our child");
                let proof = program.recipe.proof.replace("$ROUND", &self.round_name());
                let has_worked = self.news(program).contains(&proof);
                let may_end = has_worked && program.recipe.start != Start::Service;
                if let Some(status) = status.filter(|status| !(may_end && status.success())) {
                    failed.insert(*index, format!("has ended ({status})"));
                }
                if has_worked || status.is_some() {
                    pending.remove(index);
                }
            }
            pending.is_empty()
        });
        failed.extend(pending.into_iter().map(|index| (index, "does no work".to_owned())));
        let report = failed.iter().map(|(index, what)| self.describe(&RECIPES[*index], what));
        let report = report.collect();
        for (index, program) in programs {
            if program.recipe.start == Start::Service && !failed.contains_key(&index) {
                self.programs.insert(index, program);
            } else {
                stop(program.process);
            }
        }
        report
    }

    /// Lets the jobs run, and returns all programs.
    fn resume(&mut self) -> BTreeMap<usize, Program> {
        for (index, recipe) in RECIPES.iter().enumerate() {
            match recipe.start {
                Start::After => self.start(index),
                // Only work from now on counts, unless the proof itself is new.
                Start::Service if !recipe.proof.contains("$ROUND") => {
                    let offset = self.log(recipe).len();
                    self.programs.get_mut(&index).expect("it was started").offset = offset;
                }
                Start::Service | Start::Behind(_) => {}
            }
        }
        std::mem::take(&mut self.holders).into_values().for_each(stop);
        std::mem::take(&mut self.programs)
    }

    fn start(&mut self, index: usize) {
        let recipe = RECIPES[index];
        let log = File::options().create(true).append(true).open(self.log_path(&recipe));
        let (log, offset) = (log.expect("writable"), self.log(&recipe).len());
        let mut shell = self.shell(recipe.script);
        shell.stdout(log.try_clone().expect("a descriptor")).stderr(log);
        let process = Process::spawn(shell).expect("it starts");
        self.programs.insert(index, Program { recipe, process, offset });
    }

    /// Starts a recipe, and waits until it is in the key's queue.
    fn queue(&mut self, index: usize, key: &'static str) {
        if !self.holders.contains_key(key) {
            let path = self.dir.join(format!("holder-{index}.out"));
            let mut holder =
                self.shell(&format!("exec leasehold elect {key} holder --wait forever 2>&1"));
            holder.stdout(File::create(&path).expect("writable"));
            self.holders.insert(key, Process::spawn(holder).expect("it starts"));
            let said = || fs::read_to_string(&path).expect("text");
            assert!(soon(|| said().contains("leads")), "{key} stays taken: {}", said());
        }
        self.start(index);
        let place = RECIPES[..=index].iter().filter(|it| it.start == Start::Behind(key)).count();
        let mut get = self.shell(&format!("leasehold get {key} --json --timeout 1m"));
        let is_queued = soon(|| get.succeeds().json()["waiters_total"] == place);
        assert!(is_queued, "{}", self.describe(&RECIPES[index], "does not wait"));
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("bash");
        shell.arg("-c").arg(format!("{PRELUDE}{script}")).current_dir(&self.dir);
        shell.env("ROUND", self.round_name()).env("RECIPES", root().join("docs/recipes"));
        shell.env("PYTHONPATH", root().join("client-c/python")).env("PYTHONDONTWRITEBYTECODE", "1");
        shell.env("LD_LIBRARY_PATH", &self.dir).stdin(Stdio::null());
        shell
    }

    fn round_name(&self) -> String {
        format!("round-{:02}", self.round)
    }

    fn log_path(&self, recipe: &Recipe) -> PathBuf {
        self.dir.join(format!("{}.log", recipe.name))
    }

    fn log(&self, recipe: &Recipe) -> String {
        fs::read_to_string(self.log_path(recipe)).expect("text")
    }

    fn news(&self, program: &Program) -> String {
        self.log(&program.recipe).split_off(program.offset)
    }

    fn describe(&self, recipe: &Recipe, what: &str) -> String {
        format!("{} {what}: {}", recipe.name, self.log(recipe).lines().last().unwrap_or_default())
    }
}

/// Ends a program in a way that releases its locks. One that does not react is killed.
fn stop(mut process: Process) {
    process.signal(Signal::TERM).expect("it is our child");
    let _ = process.wait(RESUMES_WITHIN);
}

/// Returns whether the condition is met in time.
fn soon(mut is_met: impl FnMut() -> bool) -> bool {
    let deadline = Deadline::after(RESUMES_WITHIN);
    while !is_met() {
        if deadline.passed() {
            return false;
        }
        sleep(POLL);
    }
    true
}
