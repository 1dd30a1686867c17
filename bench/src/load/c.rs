//! The closed loop through the C library. It runs in the program `bench-c`, which `make compare`
//! builds from `cycles.c`.

use std::io::{self, BufRead as _, BufReader};
use std::process::{Command, Stdio};

use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::process::{Process, tool};

use super::{Mode, Outcome, Plan, Record, Target, time_until};
use crate::usage::Used;

/// Returns the command that runs a plan in the style `threads` or `events`.
pub(crate) fn command(address: &str, plan: Plan, style: &str) -> io::Result<Command> {
    let Mode::Closed { in_flight } = plan.mode else {
        return Err(io::Error::other("the C program runs closed loops only"));
    };
    let mut command = Command::new(tool("bench-c")?);
    command.arg(address).stdin(Stdio::null()).stdout(Stdio::piped());
    command.args([plan.connections, in_flight, plan.keys].map(|count| count.to_string()));
    command.args([plan.ttl_ms.into(), plan.warm_up_ms, plan.run_ms].map(|ms: u64| ms.to_string()));
    command.arg(style);
    Ok(command)
}

pub(super) fn run(target: &Target, plan: Plan, style: &str) -> io::Result<Outcome> {
    let mut program = Process::spawn(command(&target.address, plan, style)?)?;
    let output = BufReader::new(program.child().stdout.take().expect("it is piped"));
    let mut numbers = output.lines().map(|line| line?.parse::<u64>().map_err(io::Error::other));

    let from_ns = numbers.next().ok_or_else(|| io::Error::other("bench-c did not start"))??;
    std::thread::sleep(time_until(from_ns));
    let before = Used::of(program.pid(), &target.nodes)?;
    std::thread::sleep(time_until(from_ns + plan.run_ms * 1_000_000));
    let used = Used::of(program.pid(), &target.nodes)? - before;

    let mut record = Record::new(from_ns);
    while let (Some(acquire_ns), Some(release_ns)) = (numbers.next(), numbers.next()) {
        record.acquire.record(acquire_ns?);
        record.release.record(release_ns?);
    }
    let status = program.wait(PATIENCE)?;
    if !status.success() {
        return Err(io::Error::other(format!("bench-c ended with {status}")));
    }
    Ok(Outcome::new(plan, record, 0, used))
}
