//! The keeper: the process with the client in it. See the parent module.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use leasehold::HoldState;
use leasehold::lock::{HoldMonitor, ReleaseRequest, ReleaseRequests};
use rustix::process::Signal;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::super::exit::CliError;
use super::super::waiting::{quarantine, withdraw};
use super::super::{beside, farewell};
use super::clock::Moment;
use super::exec::{Environment, environment};
use super::hold::{acquire, connect, is_done_elsewhere};
use super::link::{self, Deadline, Input, Outbox, send};
use super::supervisor::{LOOK, sleep};
use super::watch::{Progress, Watch};
use super::{Interruption, Order, Reply, Word};

/// Runs a command under a lock for the supervisor. The arguments name the socket that leads there,
/// and the shared deadline.
pub(in super::super) async fn keep(
    mut arguments: impl Iterator<Item = OsString>,
) -> Result<ExitCode, CliError> {
    let (mut input, output) =
        link::split(link::inherited(&mut arguments)?).map_err(CliError::Io)?;
    let deadline =
        Deadline::over(link::inherited(&mut arguments)?, link::inherited(&mut arguments)?);
    let (order, launch) = (parse(input.next_line().await), parse(input.next_line().await));
    let (Some(order), Some(launch)) = (order, launch) else {
        return Ok(ExitCode::SUCCESS);
    };
    let outbox = Outbox::open(output);
    let ended = match Watch::prepare(&launch).await {
        Ok(mut watch) => {
            let ended = hold(order, input, deadline, &mut watch).await;
            watch.close().await;
            ended
        }
        Err(error) => give_up(&error).await,
    };
    outbox.close().await;
    ended
}

/// Acquires the lock, keeps it while the command's tree runs, and releases it.
async fn hold(
    mut order: Order,
    mut input: Input,
    deadline: Deadline,
    watch: &mut Watch,
) -> Result<ExitCode, CliError> {
    // Any message from the supervisor before the grant, and also its end, cancels the acquire.
    let client = tokio::select! {
        connected = connect(&mut order) => match connected {
            Ok(client) => client,
            Err(error) => return give_up(&error).await,
        },
        _ = input.next_line() => return Ok(ExitCode::SUCCESS),
    };
    let tell_quarantine = async {
        if let Some(why) = quarantine(&client).await {
            send(&Word::Quarantine { why });
        }
    };
    let acquired = tokio::select! {
        acquired = beside(acquire(&client, &mut order), tell_quarantine) => Some(acquired),
        _ = input.next_line() => None,
    };
    let (session, hold, grant) = match acquired {
        Some(Ok(acquired)) => acquired,
        Some(Err(error)) => {
            if !is_done_elsewhere(&client, &order, &error).await {
                send(&Word::NotDoneElsewhere);
            }
            let error = withdraw(client, order.keys(), &order.label, error).await;
            return give_up(&error.into()).await;
        }
        None => {
            farewell(client).await;
            return Ok(ExitCode::SUCCESS);
        }
    };
    let seen = Seen::new(hold.watches());
    let requests = if order.release_on_request { hold.release_requests() } else { Vec::new() };
    let holding = Holding {
        seen,
        input,
        deadline,
        is_over: false,
        is_orphaned: false,
        has_lock_delay: order.lock_delay_ms > 0,
    };
    if let Some(cause) = holding.run(watch, &environment(&order, &grant), merge(requests)).await {
        // If this fails, the lease expires, with the same effect.
        let _ = client.abandon(&cause).await;
        return Ok(ExitCode::SUCCESS);
    }
    // The release is sent first, so that the hold ends as released.
    let _ = tokio::join!(biased; hold.release(), async { session.close().await });
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn give_up(error: &CliError) -> Result<ExitCode, CliError> {
    say(&failed(error)).await?;
    Ok(ExitCode::SUCCESS)
}

/// What is known of the holds.
struct Seen {
    holds: Vec<HoldMonitor>,
    changes: mpsc::Receiver<HoldState>,
}

impl Seen {
    fn new(holds: Vec<HoldMonitor>) -> Self {
        let (tell, changes) = mpsc::channel(1);
        for mut changes in holds.iter().map(HoldMonitor::changes) {
            let tell = tell.clone();
            tokio::spawn(async move {
                while let Some(change) = changes.next().await {
                    if tell.send(change).await.is_err() {
                        return;
                    }
                }
            });
        }
        Self { holds, changes }
    }

    /// The supervisor learns of a renewal only at the next look.
    fn look_every(&self) -> Duration {
        self.holds.iter().map(|hold| hold.ttl() / 10).fold(LOOK, Duration::min)
    }

    /// The end of the first one's validity.
    fn until(&self) -> Moment {
        // In this order, a pause between the two makes the end earlier.
        let now = Moment::now();
        now.after(self.holds.iter().map(HoldMonitor::remaining).min().unwrap_or_default())
    }
}

/// The time from the grant to the release.
struct Holding {
    seen: Seen,
    input: Input,
    deadline: Deadline,
    /// Whether the lock is lost or the supervisor has gone.
    is_over: bool,
    /// Whether the supervisor has gone.
    is_orphaned: bool,
    has_lock_delay: bool,
}

impl Holding {
    /// Returns when the lock can be given up, with the cause if that must count as a loss.
    async fn run(
        mut self,
        watch: &mut Watch,
        environment: &Environment,
        mut asked: mpsc::Receiver<ReleaseRequest>,
    ) -> Option<String> {
        self.share_deadline();
        if let Some(lead) = self.seen.holds.first().and_then(|hold| watch.fit_lead(hold.ttl())) {
            send(&Word::Lead { lead });
        }
        send(&Word::Held);
        if !self.wait_for_start().await {
            return None;
        }
        if !watch.start(environment, self.share_deadline()) {
            return self.finish(&Word::NOT_STARTED);
        }
        loop {
            while !self.is_over && link::has_line(&mut self.input) {
                let line = self.input.next_line().await;
                self.hear(parse(line), watch);
            }
            let pause = match watch.look(self.share_deadline()).await {
                Progress::Again(pause) => pause.min(self.seen.look_every()),
                Progress::Ended(word) => return self.finish(&word),
            };
            if pause.is_zero() {
                continue;
            }
            tokio::select! {
                line = self.input.next_line(), if !self.is_over => self.hear(parse(line), watch),
                change = self.seen.changes.recv(), if !self.is_over => self.note(change),
                Some(asked) = asked.recv(), if !self.is_over => {
                    let ReleaseRequest { who, why, within, .. } = asked;
                    let within_ms = within.as_millis() as u64;
                    send(&Word::ReleaseRequested { who, why, within_ms });
                    watch.ask_to_stop();
                }
                () = watch.event() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Returns whether the supervisor wants the command started. It may be stopped for long.
    async fn wait_for_start(&mut self) -> bool {
        let look_every = self.seen.look_every();
        loop {
            tokio::select! {
                line = self.input.next_line() => return parse(line) == Some(Reply::Start),
                change = self.seen.changes.recv(), if !self.is_over => self.note(change),
                () = sleep(look_every) => {}
            }
            self.share_deadline();
        }
    }

    /// Returns until when the command may run, on the system's clock. That holds until the next look.
    fn share_deadline(&mut self) -> u64 {
        let until = self.seen.until();
        self.deadline.extend(until);
        if self.is_over { 0 } else { until.corrected_ns }
    }

    fn hear(&mut self, reply: Option<Reply>, watch: &mut Watch) {
        match reply {
            Some(Reply::Signal { number, was_typed }) => {
                if let Some(signal) = Signal::from_named_raw(number) {
                    watch.report(signal, was_typed);
                }
            }
            Some(Reply::SentTerm) => watch.note_term(),
            Some(Reply::Continue) => watch.keep_running(),
            Some(Reply::Start | Reply::Release) => {}
            None => (self.is_over, self.is_orphaned) = (true, true),
        }
    }

    fn note(&mut self, change: Option<HoldState>) {
        self.is_over |= matches!(change, Some(HoldState::Lost(_)) | None);
        match change {
            Some(HoldState::AtRisk { cause, remaining }) => send(&Word::AtRisk {
                cause: cause.name().to_owned(),
                remaining_ms: remaining.as_millis() as u64,
            }),
            Some(HoldState::Lost(cause)) => send(&Word::Lost { cause: cause.name().to_owned() }),
            _ => {}
        }
    }

    fn finish(&mut self, ended: &Word) -> Option<String> {
        // The tree may have been killed before the news of the loss was read.
        let mut states = self.seen.holds.iter().map(HoldMonitor::state);
        let loss = states.find(|state| matches!(state, HoldState::Lost(_)));
        if !self.is_over && loss.is_some() {
            self.note(loss);
        }
        send(ended);
        self.deadline.lift();
        let Word::Ended { exit, interruption, .. } = ended else { return None };
        let has_failed = *exit != 0 && *ended != Word::NOT_STARTED;
        match interruption {
            Some(Interruption::Loss) if self.is_orphaned => {
                Some("the death of the leasehold command".to_owned())
            }
            Some(other) => Some(other.cause()),
            None if has_failed => {
                self.seen.holds.iter().for_each(HoldMonitor::note_failure);
                self.has_lock_delay.then(|| format!("exit code {exit}"))
            }
            None => None,
        }
    }
}

/// Joins the requests to release any of the keys.
fn merge(all: Vec<ReleaseRequests>) -> mpsc::Receiver<ReleaseRequest> {
    let (tell, asked) = mpsc::channel(1);
    for mut requests in all {
        let tell = tell.clone();
        tokio::spawn(async move {
            while let Some(Ok(request)) = requests.next().await {
                if tell.send(request).await.is_err() {
                    return;
                }
            }
        });
    }
    asked
}

/// Returns the next request to release a hold; waits for ever after the last.
pub(in super::super) async fn next_release_request(
    requests: &mut Option<ReleaseRequests>,
) -> ReleaseRequest {
    if let Some(stream) = requests {
        if let Some(Ok(request)) = stream.next().await {
            return request;
        }
        *requests = None;
    }
    std::future::pending().await
}

pub(super) fn parse<T: DeserializeOwned>(line: std::io::Result<Option<String>>) -> Option<T> {
    serde_json::from_str(&line.ok()??).ok()
}

fn failed(error: &CliError) -> Word {
    let next_step = error.next_step().map(str::to_owned);
    Word::Failed { error: error.to_json(), exit: error.exit_code(), next_step }
}

/// Sends a word, and lets it be written if the supervisor has room for it.
pub(super) async fn say(word: &Word) -> Result<(), CliError> {
    send(word);
    tokio::task::yield_now().await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use leasehold::Error;
    use leasehold::error::ErrorCode;

    use super::*;

    #[test]
    fn a_failure_carries_its_exit_code_over_the_pipe() {
        let word = failed(&CliError::Failed(Error::from(ErrorCode::HELD)));
        let line = serde_json::to_string(&word).expect("plain");
        assert_eq!(serde_json::from_str::<Word>(&line).expect("the same"), word);
        assert!(matches!(word, Word::Failed { exit: 120, error, .. } if error["error"] == "held"));
    }
}
