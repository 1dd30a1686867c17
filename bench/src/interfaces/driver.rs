//! The ways to have a job done: by tasks of this process, by a program in another language, or by commands.

use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold_harness::clock::now_ns;
pub(super) use leasehold_workload::Fault;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::job::{Feature, Job};
pub(super) use crate::program::Program;

/// A client of one system, through one interface.
pub(super) trait Driver {
    /// Returns how long the job took, and its items. `None` if the interface lacks the feature.
    fn run(&mut self, job: &Job) -> Result<Option<(Duration, usize)>, Fault>;
}

/// Times work that returns its items.
pub(super) fn timed(
    work: impl FnOnce() -> Result<usize, Fault>,
) -> Result<Option<(Duration, usize)>, Fault> {
    let began = now_ns();
    let items = work()?;
    Ok(Some((Duration::from_nanos(now_ns() - began), items)))
}

/// A client in Rust.
pub(super) trait Tasks: Clone + Send + 'static {
    /// What it cannot do.
    const LACKS: &[Feature];

    /// Takes the steps of one task, and returns their items.
    fn task(self, job: Job, key: String) -> impl Future<Output = Result<usize, Fault>> + Send;
}

/// Runs such a client on a runtime.
pub(super) struct OnRuntime<T>(pub(super) Handle, pub(super) T);

impl<T: Tasks> Driver for OnRuntime<T> {
    fn run(&mut self, job: &Job) -> Result<Option<(Duration, usize)>, Fault> {
        if T::LACKS.contains(&job.feature) {
            return Ok(None);
        }
        let all = async {
            let tasks =
                (0..job.tasks).map(|task| self.1.clone().task(job.clone(), job.key_of(task)));
            tasks.collect::<JoinSet<_>>().join_all().await.into_iter().sum()
        };
        timed(|| self.0.block_on(all))
    }
}

/// A program from `bench/interfaces`. It answers the line `FEATURE TASKS STEPS SIZE KEY` with
/// `NANOSECONDS ITEMS`, or with an empty line if it lacks the feature.
impl Driver for Program {
    fn run(&mut self, job: &Job) -> Result<Option<(Duration, usize)>, Fault> {
        let Job { feature, tasks, steps, size, key } = job;
        self.write(&format!("{} {tasks} {steps} {size} {key}\n", feature.name()))?;
        let answer = self.read()?;
        let Some((ns, items)) = answer.split_once(' ') else { return Ok(None) };
        Ok(Some((Duration::from_nanos(ns.parse()?), items.parse()?)))
    }
}

/// A command line. The function returns the command for a step, and the text that marks an item in its
/// output.
pub(super) struct Commands<F>(pub(super) F);

impl<F: Fn(&Job, usize) -> Option<(Command, &'static str)>> Driver for Commands<F> {
    fn run(&mut self, job: &Job) -> Result<Option<(Duration, usize)>, Fault> {
        /// A process takes as long as a hundred calls, so it makes only so many steps.
        const STEPS_MAX: usize = 8;
        if job.tasks > 1 || self.0(job, 0).is_none() {
            return Ok(None);
        }
        let steps = job.steps.min(STEPS_MAX);
        let step = |step| {
            let (mut command, mark) = self.0(job, step).expect("it has the feature");
            let output = command.stdin(Stdio::null()).output()?;
            if !output.status.success() {
                return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
            }
            Ok(str::from_utf8(&output.stdout)?.matches(mark).count())
        };
        let done = timed(|| (0..steps).map(step).sum())?;
        let share = job.steps as f64 / steps as f64;
        Ok(done.map(|(took, items)| (took.mul_f64(share), items * job.steps / steps)))
    }
}
