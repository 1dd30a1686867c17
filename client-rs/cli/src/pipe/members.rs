//! Events about a change of the membership, until it is over.

use leasehold::{Client, Error};
use serde_json::Value;
use tokio::sync::mpsc;

use super::super::exit::{error_json, is_refusal};
use super::super::member::{LOOK_EVERY, members_json, operation_json};

/// Reports each change of the operation's progress, and its end.
pub(super) async fn tell_members(client: Client, operation: u64, out: mpsc::Sender<String>) {
    let mut told = Value::Null;
    loop {
        let (line, last) = match look(&client, operation).await {
            Ok(seen) => seen,
            Err(error) if is_refusal(&error) => {
                let mut line = error_json(&error);
                line["event"] = "member_unfollowed".into();
                line["operation"] = operation.into();
                (line, true)
            }
            // The operation continues without this client, even if its leader changes.
            Err(_) => (told.clone(), false),
        };
        if line != told && out.send(line.to_string()).await.is_err() || last {
            return;
        }
        told = line;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Returns the current event, and whether it is the last one.
async fn look(client: &Client, operation: u64) -> Result<(Value, bool), Error> {
    let members = client.admin().members().await?;
    let present = members.operation.filter(|present| present.operation == operation);
    let mut line = match &present {
        Some(present) => operation_json(present, &members),
        None => members_json(&members),
    };
    line["event"] = if present.is_some() { "member_progress" } else { "member_done" }.into();
    line["operation"] = operation.into();
    Ok((line, present.is_none()))
}
