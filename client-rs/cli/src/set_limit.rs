//! `set-limit KEY PERMITS`.

use std::process::ExitCode;

use serde_json::json;

use super::exit::CliError;
use super::options::Options;
use super::say;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Key of a semaphore that is in use
    key: String,
    /// New capacity, 1 to 1024. Holders keep their permits, and workers may go on stating the old
    /// capacity
    permits: u32,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    client.admin().set_limit(args.key.clone(), args.permits).await?;
    if options.json {
        say(&json!({ "ok": true, "key": args.key, "limit": args.permits }).to_string())?;
    } else {
        say(&format!("{} has {} permits", args.key, args.permits))?;
    }
    Ok(ExitCode::SUCCESS)
}
