//! The keeper: the process with the client in it. See the parent module.

use std::process::ExitCode;
use std::time::Duration;

use leasehold::HoldState;
use leasehold::lock::{HoldMonitor, ReleaseRequest, ReleaseRequests};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines, Stdin};
use tokio::sync::mpsc;

use super::super::exit::CliError;
use super::super::farewell;
use super::super::waiting::withdraw;
use super::hold::{acquire, connect};
use super::{Order, Reply, Word};

/// How often the end of validity is looked at, as a part of the TTL.
const LOOKS_PER_TTL: u32 = 20;
/// How long killed processes may take to vanish before the lock is given back all the same.
const VANISH: Duration = Duration::from_secs(2);

/// The supervisor's lines. The first, the order, is the longest; the kernel limits the length of
/// the arguments in it.
type Input = Lines<BufReader<Stdin>>;

/// Holds the lock for the supervisor on the other side of standard input and output.
pub(in super::super) async fn keep() -> Result<ExitCode, CliError> {
    let mut input = BufReader::new(tokio::io::stdin()).lines();
    let Some(order) = input.next_line().await.map_err(CliError::Io)? else {
        return Ok(ExitCode::SUCCESS);
    };
    let mut order: Order =
        serde_json::from_str(&order).map_err(|error| CliError::Usage(error.to_string()))?;
    // Any message from the supervisor before the grant, and also its end, cancels the acquire.
    let client = tokio::select! {
        connected = connect(&mut order) => match connected {
            Ok(client) => client,
            Err(error) => return give_up(&error).await,
        },
        _ = input.next_line() => return Ok(ExitCode::SUCCESS),
    };
    let acquired = tokio::select! {
        acquired = acquire(&client, &order) => Some(acquired),
        _ = input.next_line() => None,
    };
    let (session, hold) = match acquired {
        Some(Ok(acquired)) => acquired,
        Some(Err(error)) => {
            let error = withdraw(client, order.keys(), &order.label, error).await;
            return give_up(&error.into()).await;
        }
        None => {
            farewell(client).await;
            return Ok(ExitCode::SUCCESS);
        }
    };
    let mut seen = Seen::new(hold.watches());
    let grant = match hold.grant(&order).await {
        Ok(grant) => grant,
        Err(error) => {
            farewell(client).await;
            return give_up(&error.into()).await;
        }
    };
    // If the supervisor has gone meanwhile, `watch` ends at once, and the lock is given back.
    let _ = say(&Word::Held { grant, until_ns: seen.until_ns() }).await;
    let requests =
        if order.release_on_request.is_some() { hold.release_requests() } else { Vec::new() };
    let asked = merge(requests);
    let group = watch(&mut seen, asked, &mut input, Duration::from_millis(order.ttl_ms)).await;
    if let Some(group) = group {
        end(group).await;
    }
    hold.release().await;
    let _ = session.close().await;
    // If the supervisor has gone, nobody hears it.
    let _ = say(&Word::Released).await;
    Ok(ExitCode::SUCCESS)
}

async fn give_up(error: &CliError) -> Result<ExitCode, CliError> {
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

    /// The end of the first one's validity on the system's clock, which the supervisor shares.
    fn until_ns(&self) -> u64 {
        let remaining = self.holds.iter().map(HoldMonitor::remaining).min().unwrap_or_default();
        super::supervisor::now_ns() + remaining.as_nanos() as u64
    }
}

/// Tells the supervisor each new end of validity until it wants the lock given back. Returns the
/// command's group if the supervisor has gone and left it behind.
async fn watch(
    seen: &mut Seen,
    mut asked: mpsc::Receiver<ReleaseRequest>,
    input: &mut Input,
    ttl: Duration,
) -> Option<Pid> {
    let mut group = None;
    let mut told = seen.until_ns();
    let mut lost = false;
    loop {
        tokio::select! {
            line = input.next_line() => match parse(line) {
                Some(Reply::Group { group: raw }) => group = Pid::from_raw(raw),
                Some(Reply::Release) => return None,
                None => return group,
            },
            change = seen.changes.recv(), if !lost => {
                lost = matches!(change, Some(HoldState::Lost(_)) | None);
                tell_change(change).await;
                if let (true, Some(group)) = (lost, group) {
                    // The supervisor does so too, unless it is stopped.
                    let _ = kill_process_group(group, Signal::KILL);
                }
            }
            Some(asked) = asked.recv(), if !lost => {
                let ReleaseRequest { who, why, within, .. } = asked;
                let within_ms = within.as_millis() as u64;
                let _ = say(&Word::ReleaseRequested { who, why, within_ms }).await;
            }
            () = tokio::time::sleep(ttl / LOOKS_PER_TTL), if !lost => {}
        }
        let until_ns = seen.until_ns();
        // The end is computed from what is left; a little noise is no news.
        if !lost && until_ns > told + 1_000_000 {
            told = until_ns;
            let _ = say(&Word::Until { until_ns }).await;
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

fn parse(line: std::io::Result<Option<String>>) -> Option<Reply> {
    serde_json::from_str(&line.ok()??).ok()
}

async fn tell_change(change: Option<HoldState>) {
    let word = match change {
        Some(HoldState::AtRisk { cause, remaining }) => Word::AtRisk {
            cause: cause.name().to_owned(),
            remaining_ms: remaining.as_millis() as u64,
        },
        Some(HoldState::Lost(cause)) => Word::Lost { cause: cause.name().to_owned() },
        _ => return,
    };
    // A supervisor that does not listen is found out by its closed pipe.
    let _ = say(&word).await;
}

/// Kills a group and waits until it is gone.
async fn end(group: Pid) {
    let _ = kill_process_group(group, Signal::KILL);
    let step = Duration::from_millis(10);
    let mut waited = Duration::ZERO;
    while test_kill_process_group(group).is_ok() && waited < VANISH {
        tokio::time::sleep(step).await;
        waited += step;
    }
}

fn failed(error: &CliError) -> Word {
    Word::Failed { error: error.to_json(), exit: error.exit_code() }
}

pub(super) async fn say(word: &Word) -> Result<(), CliError> {
    let mut line = serde_json::to_string(word).expect("words have no maps with odd keys");
    line.push('\n');
    let mut out = tokio::io::stdout();
    out.write_all(line.as_bytes()).await.map_err(CliError::Io)?;
    out.flush().await.map_err(CliError::Io)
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
        assert!(matches!(word, Word::Failed { exit: 120, error } if error["error"] == "held"));
    }
}
