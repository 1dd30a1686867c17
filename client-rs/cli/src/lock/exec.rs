//! The process that becomes the command. It is started before the lock is requested, while the
//! keeper is still in the caller's process group and session, and waits at a gate for the grant.

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use rustix::process::{
    DumpableBehavior, Pid, Signal, getppid, set_dumpable_behavior, set_parent_process_death_signal,
};

use super::super::exit::{CANNOT_RUN, CliError, NOT_FOUND};
use super::super::signals::hand_down;
use super::super::tty;
use super::{EXEC, Grant, Order, OrderMode, link};

const TOKEN: &str = "LEASEHOLD_TOKEN";
const TOKENS: &str = "LEASEHOLD_TOKENS";
const FLOOR: &str = "LEASEHOLD_FLOOR";
const FLOORS: &str = "LEASEHOLD_FLOORS";

/// Variables that the command gets.
pub(super) type Environment = Vec<(String, String)>;

pub(super) fn environment(order: &Order, grant: &Grant) -> Environment {
    let joined = |numbers: &[u64]| numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
    let mut variables = vec![
        ("LEASEHOLD_KEY", order.key.clone()),
        (TOKENS, joined(&grant.tokens)),
        (FLOORS, joined(&grant.floors)),
    ];
    // Another holder may have had a later key since the first one was granted.
    if !order.each {
        variables.push((TOKEN, grant.tokens[0].to_string()));
    }
    // Each shared key has its own other holders.
    let has_one_floor = order.also.is_empty() || order.mode == OrderMode::Exclusive;
    if !order.each && has_one_floor {
        variables.push((FLOOR, grant.floors[0].to_string()));
    }
    if order.takes_permits() {
        let slots: Vec<_> = grant.slots.iter().map(u32::to_string).collect();
        variables.push(("LEASEHOLD_SLOTS", slots.join(" ")));
    }
    variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// The keeper's side of the gate.
#[derive(Debug)]
pub(super) struct Gate(UnixStream);

impl Gate {
    /// Starts the process, and returns its id too.
    pub(super) fn prepare(command: &[OsString]) -> Result<(Pid, Self), CliError> {
        let (ours, theirs) = UnixStream::pair().map_err(CliError::Io)?;
        let mut process = link::itself(EXEC, &[theirs.as_fd()]);
        process.arg(std::process::id().to_string()).args(command);
        // Without job control, nothing is gained by sharing a group, and `kill 0` in the command
        // would hit the caller.
        if tty::controlling().is_none() {
            process.process_group(0);
        }
        Ok((link::spawn(&mut process)?, Self(ours)))
    }

    /// Lets the command start.
    pub(super) fn open(mut self, environment: &Environment) {
        // If a signal has ended the process, its status says so.
        let _ = self.0.write_all(&serde_json::to_vec(environment).expect("it is plain"));
    }
}

/// Replaces this process by the command when the gate opens; returns only if that fails. The
/// arguments are the gate, the process id of the keeper, and the command.
pub(in super::super) fn exec(
    mut arguments: impl Iterator<Item = OsString>,
) -> Result<ExitCode, CliError> {
    let mut gate = UnixStream::from(link::inherited(&mut arguments)?);
    let keeper = arguments.next().and_then(|id| id.to_str()?.parse::<i32>().ok());
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(|e| CliError::Io(e.into()))?;
    // The keeper may have died before the death signal was set.
    if keeper.is_none() || getppid().map(Pid::as_raw_pid) != keeper {
        return Ok(ExitCode::from(CANNOT_RUN));
    }
    // Both last until the command starts. QUIT during the wait is to leave no core dump.
    let _ = rustix::thread::set_name(c"lock-command");
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    let mut message = Vec::new();
    gate.read_to_end(&mut message).map_err(CliError::Io)?;
    let Ok(environment) = serde_json::from_slice::<Environment>(&message) else {
        // The lock was not granted, and the supervisor says why.
        return Ok(ExitCode::from(CANNOT_RUN));
    };
    let Some(program) = arguments.next() else {
        return Err(CliError::Usage("no command is given".to_owned()));
    };
    let mut command = Command::new(&program);
    // The tokens and floors of an outer lock do not protect this key.
    for name in [TOKEN, TOKENS, FLOOR, FLOORS] {
        command.env_remove(name);
    }
    let error = hand_down(command.args(arguments).envs(environment)).exec();
    Err(cannot_run(&program, &error))
}

pub(crate) fn cannot_run(program: &OsStr, error: &io::Error) -> CliError {
    let code = if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN };
    CliError::Command { code, text: format!("{}: {error}", program.display()) }
}
