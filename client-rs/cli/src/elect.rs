//! `elect NAME VALUE [-- CMD ARGS…]`: leads an election while a command runs, or until a signal.
//!
//! With a command it is `lock` with a value, for a service: the leadership ends with the command, and
//! the command is gone before the leadership's validity is.

use std::ffi::OsString;
use std::process::ExitCode;

use leasehold::{Error, Guard, HoldState};
use serde_json::json;

use super::connect::connect_within;
use super::exit::{CliError, LOST};
use super::lock::{self, Job, Leftovers, Term};
use super::options::Options;
use super::signals::{Signals, ended_by};
use super::waiting::{POSITION_EVERY, Waiting, withdraw};
use super::{announce, beside, farewell, say};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Name of the election, which is also its key
    name: String,
    /// Value that observers see while this candidate leads, such as its address; at most 4096 bytes
    value: String,
    #[command(flatten)]
    term: Term,
    /// Run the command for as long as this candidate leads; without a command, lead until a signal
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    if args.command.is_empty() {
        return lead(options, args).await;
    }
    let job = Job {
        key: args.name,
        also: Vec::new(),
        each: false,
        value: Some(args.value),
        shared: false,
        permits: None,
        min_hold: None,
        conflict_exit_code: crate::exit::NOT_ACQUIRED,
        term: args.term,
        leftovers: Leftovers::Stopped,
        command: args.command,
    };
    lock::run_job(options, job).await
}

async fn lead(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let mut signals = Signals::new()?;
    let mut waiting = Waiting::new(&args.name, options.json, args.term.quiet());
    let (config, wait) = (options.config()?.label(args.term.label(options)), args.term.wait());
    let in_vain = async |error: &Error| waiting.set_no_answer(error.message().to_owned());
    let (client, wait) = tokio::select! {
        connected = connect_within(options, config, wait, in_vain) => connected?,
        signal = signals.next() => return Ok(ended_by(signal)),
    };
    let session = client.session(args.term.ttl())?;
    // An election is a key: a campaign acquires it.
    let request = session.lock(&*args.name).value(args.value).patient();
    let request = request.lock_delay(args.term.lock_delay());
    let mut campaign = match wait {
        Some(wait) => request.wait(wait),
        None => request,
    }
    .begin();
    let positions = campaign.queue_positions(POSITION_EVERY);
    let leadership = tokio::select! {
        elected = beside(campaign, waiting.follow(&client, positions)) => match elected {
            Ok(leadership) => leadership,
            Err(error) => {
                return Err(withdraw(client, [&args.name].into_iter(), &args.term.label(options), error).await.into());
            }
        },
        signal = signals.next() => {
            farewell(client).await;
            return Ok(ended_by(signal));
        }
    };
    let (name, token) = (args.name, leadership.token().0);
    let on_request = args.term.release_on_request();
    let end = stay(options.json, on_request, &leadership, &mut signals).await;
    if matches!(end, Ok(End::Lost)) {
        return Ok(ExitCode::from(LOST));
    }
    // Also after an error: otherwise nobody else could lead until the TTL is over.
    let (resignation, ()) = tokio::join!(biased; leadership.release(), farewell(client));
    end?;
    resignation?;
    let resigned = json!({ "event": "resigned", "name": name, "token": token });
    tell(options.json, &resigned, &format!("resigned from {name}"));
    Ok(ExitCode::SUCCESS)
}

/// How a leadership ends.
enum End {
    Lost,
    /// By a signal or on request.
    Asked,
}

/// Leads until the leadership is lost or must be given up.
async fn stay(
    json: bool,
    on_request: bool,
    leadership: &Guard,
    signals: &mut Signals,
) -> Result<End, CliError> {
    let (name, token) = (leadership.key(), leadership.token().0);
    let elected = json!({ "event": "elected", "name": name, "token": token });
    let line = if json { elected.to_string() } else { format!("leads {name} under token {token}") };
    // This line is the result. A leader that can never deliver its token resigns.
    if leasehold_log::STDOUT.has_room() {
        say(&line)?;
    } else {
        announce(&line);
    }
    let mut requests = on_request.then(|| leadership.release_requests()).transpose()?;
    tokio::select! {
        () = follow(json, leadership) => return Ok(End::Lost),
        request = lock::next_release_request(&mut requests) => {
            let (who, why) = (request.who, request.why);
            let object = json!({ "event": "release_requested", "who": who, "why": why });
            tell(json, &object, &format!("{who} requests the release: {why}"));
        }
        _ = signals.next() => {}
    }
    Ok(End::Asked)
}

/// Tells of risks until the leadership is lost.
async fn follow(json: bool, leadership: &Guard) {
    let mut changes = leadership.monitor().changes();
    // What cannot be written any more is no reason to resign.
    while let Some(state) = changes.next().await {
        match state {
            HoldState::AtRisk { cause, remaining } => {
                let (cause, left) = (cause.name(), remaining.as_millis() as u64);
                let object = json!({ "event": "at_risk", "cause": cause, "remaining_ms": left });
                tell(json, &object, &format!("at risk ({cause}); {left} ms left"));
            }
            HoldState::Lost(cause) => {
                let object = json!({ "event": "lost", "cause": cause.name() });
                tell(json, &object, &format!("lost ({})", cause.name()));
                return;
            }
            _ => {
                tell(json, &json!({ "event": "held" }), "safe again");
            }
        }
    }
}

fn tell(json: bool, object: &serde_json::Value, text: &str) {
    announce(&if json { object.to_string() } else { text.to_owned() });
}
