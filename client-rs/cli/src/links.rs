//! What the nodes have measured of their links, as a table and as JSON.

use std::time::Duration;

use leasehold::admin::{ClusterHealth, LinkHealth, NodeHealth};
use serde_json::{Value, json};

use super::exit::CliError;
use super::output::Table;
use super::say;

/// A link without an answer for this long is shown as silent, in milliseconds.
const SILENT_MS: u32 = 1_000;

pub(super) fn show(health: Option<&ClusterHealth>) -> Result<(), CliError> {
    say("")?;
    let Some(health) = health else { return say("no node has reported its links") };
    let mut table = Table::new(&["FROM", "TO", "ROUND TRIP", "LOSS"]);
    for report in &health.nodes {
        for link in &report.links {
            let loss = format!("{} %", f64::from(link.loss_permille.typical) / 10.0);
            table.row([report.node.to_string(), link.peer.to_string(), round_trip(link), loss]);
        }
    }
    table.print()
}

fn round_trip(link: &LinkHealth) -> String {
    if link.silent_ms >= SILENT_MS {
        return format!(
            "no answer for {} s",
            Duration::from_millis(link.silent_ms.into()).as_secs()
        );
    }
    format!("{:.1} ms", milliseconds(link.round_trip_us.typical))
}

fn milliseconds(micros: u32) -> f64 {
    f64::from(micros) / 1e3
}

/// Adds a node's settings and measurements to its object. They are null if it has not reported.
pub(super) fn add_to(node: &mut Value, report: Option<&NodeHealth>) {
    let link = |link: &LinkHealth| {
        json!({
            "peer": link.peer.0,
            "round_trip_ms": milliseconds(link.round_trip_us.typical),
            "loss": f64::from(link.loss_permille.typical) / 1e3,
            "silent_ms": link.silent_ms,
        })
    };
    node["zone"] = report.map(|it| it.zone.as_str()).filter(|zone| !zone.is_empty()).into();
    node["leader_priority"] = report.map(|it| it.leader_priority).into();
    node["pause_ms"] = report.map(|it| milliseconds(it.pause_us.typical)).into();
    node["unfinished_sync_ms"] = report.map(|it| it.unfinished_sync_ms).into();
    node["links"] = report.map(|it| it.links.iter().map(link).collect::<Value>()).into();
}
