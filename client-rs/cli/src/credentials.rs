//! `credentials`.

use std::process::ExitCode;
use std::time::Duration;

use leasehold::admin::CredentialUse;
use serde_json::{Value, json};

use super::exit::CliError;
use super::options::Options;
use super::output::Table;
use super::times::{brief, utc};
use super::{hint, say};

pub(super) async fn run(options: &Options) -> Result<ExitCode, CliError> {
    let listed = options.connect().await?.admin().credentials().await?;
    if options.json {
        let object = json!({
            "ok": true,
            "credentials": listed.credentials.iter().map(object).collect::<Vec<_>>(),
            "more": listed.more,
            "unanswered": listed.unanswered.iter().map(|node| node.0).collect::<Vec<_>>(),
        });
        say(&object.to_string())?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut table = Table::new(&["IDENTITY", "CREDENTIAL", "CONNECTIONS", "LAST USED", "EXPIRES"]);
    for used in &listed.credentials {
        let idle = brief(Duration::from_secs(used.idle_s.into()));
        table.row([
            used.identity.clone(),
            format!("{} {}", kind(used), used.name),
            used.connections.to_string(),
            if used.connections > 0 { "now".to_owned() } else { format!("{idle} ago") },
            expires_ms(used).map_or_else(|| "never".to_owned(), utc),
        ]);
    }
    table.print()?;
    if listed.more {
        hint("more credentials are in use; these expire first");
    }
    for node in &listed.unanswered {
        hint(&format!("node {node} did not answer, so its clients are missing"));
    }
    Ok(ExitCode::SUCCESS)
}

const fn kind(used: &CredentialUse) -> &'static str {
    if used.expires_s.is_some() { "certificate" } else { "token" }
}

fn expires_ms(used: &CredentialUse) -> Option<u64> {
    used.expires_s.map(|expires_s| expires_s.max(0).cast_unsigned().saturating_mul(1000))
}

fn object(used: &CredentialUse) -> Value {
    json!({
        "identity": used.identity,
        "kind": kind(used),
        "name": used.name,
        "connections": used.connections,
        "idle_ms": u64::from(used.idle_s) * 1000,
        "expires_ms": expires_ms(used),
    })
}
