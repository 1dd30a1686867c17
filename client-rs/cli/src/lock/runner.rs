//! The runner: a keeper without a client, for the command of one partition. Its worker tells it until
//! when the command may run. So the command ends in time even if the worker hangs or dies.

use std::ffi::OsString;
use std::process::ExitCode;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, setsid};
use serde::{Deserialize, Serialize};

use super::super::exit::CliError;
use super::alarm::Alarm;
use super::clock::Moment;
use super::exec::Environment;
use super::keeper::{give_up, parse};
use super::link::{self, Input, Outbox, send};
use super::supervisor::now_ns;
use super::watch::{Progress, Watch};
use super::{Launch, Word};

/// The first line from the worker.
#[derive(Serialize, Deserialize, Debug)]
pub(super) struct Start {
    pub(super) launch: Launch,
    pub(super) environment: Environment,
    /// The limit of descriptors before the worker raised it.
    pub(super) open_files: Option<u64>,
}

/// The further lines.
#[derive(Serialize, Deserialize, Clone, Copy, Debug)]
pub(super) enum Instruction {
    /// The command may run until then.
    Until(Moment),
    /// Ask the command to end.
    Stop,
}

/// The only argument names the socket that leads to the worker.
pub(crate) async fn run_partition(
    mut arguments: impl Iterator<Item = OsString>,
) -> Result<ExitCode, CliError> {
    let (mut input, output) =
        link::split(link::inherited(&mut arguments)?).map_err(CliError::Io)?;
    // Without a terminal, Ctrl-C reaches only the worker, which then hands its partitions over.
    setsid().map_err(|error| CliError::Io(error.into()))?;
    let Some(start) = parse::<Start>(input.next_line().await) else {
        return Ok(ExitCode::SUCCESS);
    };
    let limit = Rlimit { current: start.open_files, ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).map_err(|error| CliError::Io(error.into()))?;
    let alarm = Alarm::new().map_err(CliError::Io)?;
    let outbox = Outbox::open(output);
    let ended = match Watch::prepare(&start.launch).await {
        Ok(mut watch) => {
            send(&follow(&start, input, &mut watch, alarm).await);
            watch.close().await;
            Ok(ExitCode::SUCCESS)
        }
        Err(error) => give_up(&error).await,
    };
    outbox.close().await;
    ended
}

/// Returns the last word, once the command's tree has ended.
async fn follow(start: &Start, mut input: Input, watch: &mut Watch, mut alarm: Alarm) -> Word {
    // `None` once the worker has gone.
    let mut until = obey(parse(input.next_line().await), None, watch);
    let mut is_started = false;
    loop {
        // A starved runner must not act on a deadline that its worker has extended meanwhile.
        while until.is_some() && link::has_line(&mut input) {
            until = obey(parse(input.next_line().await), until, watch);
        }
        let until_ns = until.map_or(0, |until| now_ns() + until.left().as_nanos() as u64);
        if !is_started {
            is_started = watch.start(&start.environment, until_ns);
            if !is_started {
                return Word::NOT_STARTED;
            }
            send(&Word::Held);
            continue;
        }
        let pause = match watch.look(until_ns).await {
            Progress::Again(pause) if pause.is_zero() => continue,
            Progress::Again(pause) => pause,
            Progress::Ended(word) => return word,
        };
        tokio::select! {
            line = input.next_line(), if until.is_some() => until = obey(parse(line), until, watch),
            () = watch.event() => {}
            () = alarm.sleep(pause) => {}
        }
    }
}

/// Returns the deadline after this instruction.
fn obey(
    instruction: Option<Instruction>,
    until: Option<Moment>,
    watch: &mut Watch,
) -> Option<Moment> {
    match instruction? {
        Instruction::Until(later) => Some(later),
        Instruction::Stop => {
            watch.stop();
            until
        }
    }
}
