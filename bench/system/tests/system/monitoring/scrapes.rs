//! What Prometheus would have stored, and whether it would have raised an alert.

use std::collections::BTreeMap;
use std::process::Command;

use leasehold_harness::cluster::Cluster;
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::documents;
use serde_json::json;

/// Seconds between two scrapes, as Prometheus would make them. The tests do not wait for so long:
/// they only state this time.
const INTERVAL: usize = 15;

/// Metrics that are times in seconds after 1970.
const TIMES: [&str; 4] = [
    "leasehold_certificate_expires_seconds",
    "leasehold_client_certificate_expires_seconds",
    "leasehold_last_backup_seconds",
    "process_start_time_seconds",
];

/// Whether Prometheus' tool is there.
pub(crate) fn has_promtool() -> bool {
    leasehold_harness::skip::installed(&["promtool"])
}

/// Runs Prometheus' tool on a file with this content. Returns its output, as an error if it fails.
pub(crate) fn promtool(arguments: &[&str], content: &str) -> Result<String, String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), content).expect("writable");
    let mut command = Command::new("promtool");
    let output = command.args(arguments).arg(file.path()).run();
    let text = output.text();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// Returns a series as Prometheus stores it if each target has labels of its own with these names.
fn with_colliding_labels(series: &str) -> String {
    let instance = series.split("instance=").nth(1).and_then(|rest| rest.split('"').nth(1));
    let instance = instance.expect("each series has one");
    let labels = ["group", "key", "kind", "nodes", "port", "prefix", "shard", "tenant"];
    labels.iter().fold(series.to_owned(), |series, label| {
        let renamed = series.replace(&format!(",{label}=\""), &format!(",exported_{label}=\""));
        renamed.replacen('{', &format!("{{{label}=\"of {instance}\","), 1)
    })
}

/// The scrapes of a cluster, one after the other.
#[derive(Default)]
pub(crate) struct Scrapes {
    /// The values of each series, one for each scrape.
    series: BTreeMap<String, Vec<String>>,
    len: usize,
    /// The time of the first scrape, in seconds after 1970. For the tool, time begins with it.
    began_s: f64,
}

impl Scrapes {
    /// Pretends that the scrapes begin at this time.
    pub(crate) fn at(began_s: f64) -> Self {
        Self { began_s, ..Self::default() }
    }

    /// Scrapes all nodes this many times.
    pub(crate) fn take(&mut self, cluster: &Cluster, times: usize) {
        for _ in 0..times {
            for id in cluster.ids() {
                let labels = format!("job=\"leasehold\",instance=\"node {id}\"");
                let page = cluster.admin(id, "/metrics").ok();
                self.put(format!("up{{{labels}}}"), if page.is_some() { "1" } else { "0" });
                let page = page.map(|(_, page)| page).unwrap_or_default();
                for line in page.lines().filter(|line| !line.starts_with('#')) {
                    let (series, value) = line.rsplit_once(' ').expect("a series and its value");
                    let (name, own) = series.split_once('{').unwrap_or((series, "}"));
                    let comma = if own == "}" { "" } else { "," };
                    let time: Option<f64> = value.parse().ok().filter(|time| *time > 0.0);
                    let time = time.filter(|_| TIMES.contains(&name));
                    let time = time.map(|time| (time - self.began_s).to_string());
                    let value = time.as_deref().unwrap_or(value);
                    self.put(format!("{name}{{{labels}{comma}{own}"), value);
                }
            }
            self.len += 1;
        }
    }

    /// Adds a scrape that finds nothing.
    pub(crate) fn miss(&mut self) {
        self.len += 1;
    }

    fn put(&mut self, series: String, value: &str) {
        let values = self.series.entry(series).or_default();
        // A series ends when a scrape does not have it.
        values.resize(self.len, "stale".to_owned());
        values.push(if value == "NaN" { "_" } else { value }.to_owned());
    }

    /// Checks whether the alerts fire after the last scrape, also if the scrape job sets labels that we use.
    pub(crate) fn check(&self, alerts: &[(&str, bool)]) {
        let series = |name: fn(&str) -> String| -> Vec<_> {
            let of = |(series, values): (&String, &Vec<String>)| {
                let mut values = values.clone();
                values.resize(self.len, "stale".to_owned());
                json!({ "series": name(series), "values": values.join(" ") })
            };
            self.series.iter().map(of).collect()
        };
        let expected = alerts.iter().map(|(alert, fires)| {
            let expr =
                format!("count(ALERTS{{alertname=\"{alert}\",alertstate=\"firing\"}}) > bool 0");
            let one = json!([{ "labels": "{}", "value": 1 }]);
            json!({
                "expr": expr,
                "eval_time": format!("{}s", (self.len - 1) * INTERVAL),
                "exp_samples": if *fires { one } else { json!([]) },
            })
        });
        let test_of = |name: fn(&str) -> String| {
            json!({
                "interval": format!("{INTERVAL}s"),
                "input_series": series(name),
                "promql_expr_test": expected.clone().collect::<Vec<_>>(),
            })
        };
        let rules = documents::root().join("docs/monitoring/alerts.yml");
        let test = json!({
            "rule_files": [rules.canonicalize().expect("it is there")],
            "evaluation_interval": format!("{INTERVAL}s"),
            "tests": ([str::to_owned, with_colliding_labels].map(test_of)),
        });
        // JSON is YAML, too.
        if let Err(said) = promtool(&["test", "rules"], &test.to_string()) {
            panic!("expected {alerts:?}: {said}");
        }
    }
}
