//! `holder KEY --at TIME [LOG]...`: who held a key at a moment, by the record in the nodes' logs.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Read};
use std::path::PathBuf;
use std::process::ExitCode;

use chrono::{DateTime, SecondsFormat};
use encoding_rs_io::DecodeReaderBytes;
use flate2::bufread::MultiGzDecoder;
use leasehold_record::{Answer, Doubt, Hold, Reader};
use serde_json::{Map, Value, json};

use super::exit::{CliError, NOBODY, UNKNOWN};
use super::options::Options;
use super::times::instant_ms;
use super::{hint, say};

const HELP: &str =
    "Exit codes: 0 if the key was held, 1 if nobody held it, and 124 if the logs prove neither.
The key must be in the nodes' record-prefixes or audit-prefixes. No cluster is needed.

  leasehold holder trading/eu --at 2027-01-31T10:00:00Z node*.log*
  journalctl -u leaseholdd --all | leasehold holder 'clicks/{group}/5' --at 2h";

#[derive(clap::Args, Debug)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// The key
    key: String,
    /// The moment, such as `2026-01-31T10:15:00Z`, or `10m` for ten minutes ago
    #[arg(long, value_name = "TIME", value_parser = instant_ms)]
    at: u64,
    /// Read only the lines of the cluster with this id
    #[arg(long, value_name = "ID")]
    of_cluster: Option<String>,
    /// Logs of any nodes, in any order, also as .gz; by default, standard input
    #[arg(value_name = "LOG")]
    logs: Vec<PathBuf>,
}

pub(super) fn run(options: &Options, args: &Args) -> Result<ExitCode, CliError> {
    let mut reader = Reader::new(args.key.clone(), args.at, args.of_cluster.clone());
    if args.logs.is_empty() {
        if io::stdin().is_terminal() {
            return Err(CliError::Usage(
                "name the nodes' logs, or pipe them into this command".to_owned(),
            ));
        }
        read(&mut reader, &mut io::stdin().lock()).map_err(CliError::Io)?;
    }
    for path in &args.logs {
        let has_record =
            File::open(path).and_then(|file| read(&mut reader, &mut BufReader::new(file)));
        if !has_record.map_err(|error| CliError::Usage(format!("{}: {error}", path.display())))? {
            hint(&format!(
                "leasehold: {} has no line of a record, as plain text or gzip",
                path.display()
            ));
        }
    }
    let answer = reader.answer();
    if options.json { say(&object(&answer).to_string()) } else { show(args, &answer) }?;
    if answer == Answer::Nobody && !reader.has_named_key() && !options.json {
        hint("no line of these logs names that key");
    }
    Ok(ExitCode::from(match answer {
        Answer::Held(_) => 0,
        Answer::Nobody => NOBODY,
        Answer::Unknown { .. } => UNKNOWN,
    }))
}

/// Returns whether the log has a line of a record.
fn read(reader: &mut Reader, log: &mut dyn BufRead) -> io::Result<bool> {
    let is_gzip = log.fill_buf()?.starts_with(&[0x1f, 0x8b]);
    let bytes: Box<dyn Read> =
        if is_gzip { Box::new(MultiGzDecoder::new(log)) } else { Box::new(log) };
    let mut has_record = false;
    for line in BufReader::new(DecodeReaderBytes::new(bytes)).split(b'\n') {
        has_record |= reader.read(&String::from_utf8_lossy(&line?));
    }
    Ok(has_record)
}

fn object(answer: &Answer) -> Value {
    let objects = |holds: &[Hold]| -> Value {
        let object = |it: &Hold| json!({ "holder": label(it), "token": it.token.to_string(), "lines": it.lines });
        holds.iter().map(object).collect()
    };
    match answer {
        Answer::Held(holds) => json!({ "answer": "held", "holds": objects(holds) }),
        Answer::Nobody => json!({ "answer": "nobody", "holds": [] }),
        Answer::Unknown { doubt, last_known } => {
            let last = last_known
                .as_ref()
                .map(|(at, holds)| json!({ "at": time(*at), "holds": objects(holds) }));
            json!({ "answer": "unknown", "reason": reason(doubt), "last_known": last })
        }
    }
}

fn show(args: &Args, answer: &Answer) -> Result<(), CliError> {
    let (key, at) = (&args.key, time(args.at));
    match answer {
        Answer::Nobody => say(&format!("Nobody held {key} at {at}.")),
        Answer::Held(holds) => holds.iter().try_for_each(|hold| {
            say(&format!("{} held {key} at {at}, under token {}.", label(hold), hold.token))?;
            hold.lines.iter().try_for_each(|line| say(&format!("  {}", event(line))))
        }),
        Answer::Unknown { doubt, last_known } => {
            say(&format!("It is unknown who held {key} at {at}: {}.", reason(doubt)))?;
            let Some((at, holds)) = last_known else { return Ok(()) };
            let labels: Vec<&str> = holds.iter().map(label).collect();
            let who = if holds.is_empty() { "nobody".to_owned() } else { labels.join(", ") };
            say(&format!("The last that is known: {who} held it at {}.", time(*at)))
        }
    }
}

fn label(hold: &Hold) -> &str {
    hold.lines.iter().find_map(|line| line.get("holder")?.as_str()).unwrap_or_default()
}

fn event(line: &Map<String, Value>) -> String {
    let field = |name: &str| line.get(name).and_then(Value::as_str);
    let (at, event) = match field("event") {
        Some("held") => (field("since"), "granted"),
        event => (field("timestamp"), event.unwrap_or_default()),
    };
    let details = ["reason", "cause", "who", "why", "next"].into_iter();
    let details = details.filter_map(|name| Some(format!("{name}={:?}", field(name)?)));
    [at.unwrap_or_default(), event]
        .map(str::to_owned)
        .into_iter()
        .chain(details)
        .collect::<Vec<_>>()
        .join(" ")
}

fn reason(doubt: &Doubt) -> String {
    match *doubt {
        Doubt::NoRecord => "the logs have no line of a record, as a node writes them to standard error".to_owned(),
        Doubt::NoCensus | Doubt::Hole { after: None, before: None, .. } => {
            "no census in the logs covers this key. It may not be recorded, or the logs are shorter \
             than an hour, filtered, or from before 0.12.0"
                .to_owned()
        }
        Doubt::SeveralClusters(ref ids) => {
            format!("the clusters {} all ran then; choose one with --of-cluster", ids.join(", "))
        }
        Doubt::Hole { after: Some(end), before: None, .. } => format!("the logs end at {}", time(end)),
        Doubt::Hole { after: None, before: Some(start), .. } => format!("the logs begin at {}", time(start)),
        Doubt::Hole { after: Some(end), before: Some(start), is_between_clusters: true } => {
            format!("the logs of one cluster end at {}, and those of the next begin at {}", time(end), time(start))
        }
        Doubt::Hole { after: Some(end), before: Some(start), .. } => {
            format!("lines are missing between {} and {}", time(end), time(start))
        }
        Doubt::CutOff => "lines are missing between that moment and each census".to_owned(),
        Doubt::Silence { after, before } => format!(
            "the cluster committed nothing between {} and {}. It was down, had no majority, or its leader kept no record",
            time(after),
            time(before)
        ),
        Doubt::Closed => "the cluster was closed or in quarantine, so a holder from its predecessor may still have worked".to_owned(),
        Doubt::Contradiction => {
            "that moment occurs twice with different holders, because clocks or disks were set back".to_owned()
        }
    }
}

/// As in the record.
fn time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
}
