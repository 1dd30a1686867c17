//! The clients that send the most requests, as the nodes have counted them.

use leasehold::admin::{ClientLoad, ClusterLoad, Requests};
use leasehold::ids::NodeId;
use leasehold::{Client, Error};
use serde_json::{Value, json};

use crate::health::list;
use crate::output::Table;

/// Returns at most `limit` clients. The remainder counts as `others`.
pub(super) async fn busiest(client: &Client, limit: usize) -> Result<ClusterLoad, Error> {
    let mut load = client.admin().load().await?;
    for hidden in load.clients.split_off(limit.min(load.clients.len())) {
        load.others += hidden.per_second;
    }
    Ok(load)
}

/// Returns the sum of all clients, and whose clients are missing in it.
pub(super) fn summary(load: &ClusterLoad) -> String {
    let mut total = load.others;
    for client in &load.clients {
        total += client.per_second;
    }
    let Requests { all, reads, refused } = total;
    let mut parts = vec![format!("requests per second: {all}, reads: {reads}, refused: {refused}")];
    if !load.unanswered.is_empty() {
        parts.push(format!("the clients of {} are missing (no answer)", list(&load.unanswered)));
    }
    parts.join("; ")
}

pub(super) fn table(load: &ClusterLoad) -> Table {
    // The figures come first, because a terminal cuts long lines.
    let mut table = Table::new(&["REQUESTS/S", "READS/S", "REFUSED/S", "IDENTITY", "CLIENT"]);
    let mut add = |Requests { all, reads, refused }, identity: &str, label: &str| {
        let identity = if identity.is_empty() { "-" } else { identity };
        let figures = [all, reads, refused].map(|figure| figure.to_string());
        table.row(figures.into_iter().chain([identity, label].map(str::to_owned)));
    };
    for client in &load.clients {
        add(client.per_second, &client.identity, &client.label);
    }
    if load.others != Requests::default() {
        add(load.others, "", "(all others)");
    }
    table
}

pub(super) fn json(load: &ClusterLoad) -> Value {
    let figures = |requests: Requests| {
        json!({
            "requests_per_second": requests.all,
            "reads_per_second": requests.reads,
            "refused_per_second": requests.refused,
        })
    };
    let describe = |ClientLoad { identity, label, per_second }: &ClientLoad| {
        let mut object = figures(*per_second);
        object["identity"] = Some(identity.as_str()).filter(|name| !name.is_empty()).into();
        object["label"] = label.as_str().into();
        object
    };
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Value>();
    json!({
        "clients": load.clients.iter().map(describe).collect::<Value>(),
        "others": figures(load.others),
        "unanswered_nodes": ids(&load.unanswered),
    })
}
