//! Compares a cluster with a row of the table of states in `docs/operate/troubleshoot.md#cluster-states`.

use crate::clock::Deadline;
use crate::cluster::{Cluster, PATIENCE};
use crate::command::Printed as _;
use crate::documents;
use crate::process::POLL;

/// What a node says when it does not run.
const NO_ANSWER: &str = "no answer";

/// One row of the table: what operators and clients see in a state of the cluster.
pub struct State {
    name: String,
    cells: Vec<String>,
    /// Length of each node's log before the state began.
    logs: Vec<(u64, usize)>,
}

impl State {
    /// Reads the row that begins with `name`. Call it before the cluster gets into that state.
    pub fn begin(cluster: &Cluster, name: &str) -> Self {
        let path = documents::root().join("docs/operate/troubleshoot.md");
        let page = std::fs::read_to_string(path).expect("the document");
        let row = page.lines().find(|line| line.starts_with(&format!("| {name} |")));
        let row = row.unwrap_or_else(|| {
            panic!("no row {name:?} in docs/operate/troubleshoot.md#cluster-states")
        });
        let cells: Vec<_> = row.trim_matches('|').split(" | ").map(str::trim).collect();
        assert_eq!(cells.len(), 7, "{row}");
        let logs = cluster.ids().map(|id| (id, cluster.log(id).len())).collect();
        let cells = cells[1..].iter().map(|cell| (*cell).to_owned()).collect();
        Self { name: name.to_owned(), cells, logs }
    }

    /// Waits until everything is as the row says; `node` is the node in question.
    pub fn expect(&self, cluster: &Cluster, node: u64) {
        let deadline = Deadline::after(PATIENCE);
        while let Some(difference) = self.difference(cluster, node) {
            assert!(!deadline.passed(), "{}, node {node}: {difference}", self.name);
            std::thread::sleep(POLL);
        }
    }

    fn difference(&self, cluster: &Cluster, node: u64) -> Option<String> {
        let [status, code, ready, metric, lock, log] = &self.cells[..] else { unreachable!() };
        let seen = cluster.cli(&["status", "--timeout", "5s"]);
        let exit = seen.status.code().unwrap_or(-1).to_string();
        check(status, &seen.text())
            .or_else(|| (*code != exit).then(|| format!("exit code {exit}, not {code}")))
            .or_else(|| check(ready, &readyz(cluster, node)))
            .or_else(|| check_metric(metric, cluster, node))
            .or_else(|| check(lock, &new_lock(cluster)))
            .or_else(|| check(log, &self.new_log(cluster)))
    }

    fn new_log(&self, cluster: &Cluster) -> String {
        self.logs.iter().map(|(id, len)| cluster.log(*id).split_off(*len)).collect()
    }
}

fn readyz(cluster: &Cluster, node: u64) -> String {
    match cluster.admin(node, "/readyz") {
        Ok((code, body)) => format!("{code} {}", body.trim_end().replace('\n', ", ")),
        Err(_) => NO_ANSWER.to_owned(),
    }
}

/// Tries to get a lock: `granted`, or the error.
fn new_lock(cluster: &Cluster) -> String {
    let args = ["--json", "--timeout", "5s", "lock", "a-new-lock", "--try", "--", "true"];
    let output = cluster.cli(&args);
    if output.status.success() { "granted".to_owned() } else { output.text() }
}

/// Compares a cell, with `…` for anything, with what was seen; returns the difference.
fn check(cell: &str, seen: &str) -> Option<String> {
    let parts = cell.trim_matches('`').split('…');
    let fits = |line: &str| {
        let mut rest = line;
        parts.clone().all(|part| match rest.split_once(part) {
            Some((_, after)) => {
                rest = after;
                true
            }
            None => false,
        })
    };
    let found = seen.lines().any(fits);
    (!found).then(|| format!("expected {cell}, saw: {seen}"))
}

/// Like `check`, for a cell such as "`name` is 0" or "`name` above 0".
fn check_metric(cell: &str, cluster: &Cluster, node: u64) -> Option<String> {
    let Some((name, wanted)) = cell.trim_start_matches('`').split_once("` ") else {
        return check(cell, &readyz(cluster, node));
    };
    let value = cluster.metric(node, name, "").unwrap_or(-1.0);
    let fits = match wanted {
        "is 0" => value == 0.0,
        "above 0" => value > 0.0,
        _ => panic!("not a comparison: {cell}"),
    };
    (!fits).then(|| format!("expected {cell}, saw: {value}"))
}
