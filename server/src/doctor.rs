//! `leaseholdd doctor`: checks whether a node can run well here, and says what to do if not.
//!
//! It may run before a node's first start or beside a running node: it takes no lock, binds none of
//! the node's ports, and leaves no file behind.

mod disk;
mod health;
mod loss;
mod machine;
mod membership;
mod network;
mod owners;
mod policy;
mod retransmission;
mod running;
mod writable;

use std::fmt::{self, Display};
use std::path::Path;

use leasehold_input::show::printable;
use leasehold_protocol::ids::DiskId;
use serde::Serialize;

pub use self::machine::unreadable_files;
pub use self::membership::other_peers;
pub use self::owners::{closed_data, started_by_root};
pub use self::policy::against_policy;
pub use self::running::older_list;
pub use self::writable::unwritable;
use crate::config::{Config, Problem};
use crate::exit::Exit;
use crate::identity::{DataDir, DataDirError};

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Level {
    Ok,
    /// The node runs, but not as well as it could.
    Warning,
    /// The node does not start, or cannot work with a peer.
    Failure,
}

/// What one check has found.
#[derive(Debug, Serialize)]
struct Finding {
    check: &'static str,
    level: Level,
    /// What was found.
    what: String,
    /// What to do, unless all is well.
    remedy: Option<String>,
}

/// A check, by its name in the report.
#[derive(Clone, Copy)]
struct Check(&'static str);

impl Check {
    fn ok(self, what: impl Display) -> Finding {
        Finding { check: self.0, level: Level::Ok, what: what.to_string(), remedy: None }
    }

    fn warning(self, what: impl Display, remedy: impl Display) -> Finding {
        Finding { level: Level::Warning, remedy: Some(remedy.to_string()), ..self.ok(what) }
    }

    fn failure(self, what: impl Display, remedy: impl Display) -> Finding {
        Finding { level: Level::Failure, ..self.warning(what, remedy) }
    }
}

const CONFIG: Check = Check("config");

/// The findings of all checks.
#[derive(Debug, Serialize)]
pub struct Report {
    /// That of the worst finding.
    level: Level,
    findings: Vec<Finding>,
}

impl Report {
    /// Runs all checks. `problems` are those for which a node would refuse the configuration,
    /// which is from `file`.
    pub fn of(config: &Config, file: Option<&Path>, problems: &[Problem]) -> Self {
        let (of_tls, others): (Vec<_>, Vec<_>) =
            problems.iter().partition(|problem| problem.key.starts_with("tls-"));
        let dir = DataDir::check(config);
        let mut findings = configuration(config, &others, dir.as_ref().err());
        findings.extend(machine::readable_files(config, file));
        findings.extend(owners::check(config));
        findings.extend(writable::check(config));
        findings.push(machine::io(config));
        findings.extend(machine::polling(config));
        findings.extend(retransmission::check(config));
        findings.extend(disk::check(config));
        findings.extend(machine::limits(config));
        findings.push(machine::clock(config));
        findings.extend(machine::certificates(config, &of_tls));
        let remedy = "install the CA's newest list";
        findings.extend(older_list(config).map(|what| CONFIG.warning(what, remedy)));
        let unknown = (config.process.node_id, DiskId::UNKNOWN);
        let (of_network, verdict) =
            network::check(config, dir.as_ref().map_or(unknown, |it| (it.node, it.disk)));
        findings.extend(of_network);
        if let Some(dir) = dir.as_ref().ok().filter(|dir| dir.has_cluster) {
            findings.extend(loss::check(config, &dir.heritage));
        }
        let has_cluster = dir.as_ref().is_ok_and(|dir| dir.has_cluster);
        findings.extend(dir.ok().and_then(|dir| membership::check(config, &dir, verdict)));
        findings.extend(membership::check_peers(config));
        findings.extend(running::reason(config).map(|why| membership::waits(&why, has_cluster)));
        let level = findings.iter().map(|finding| finding.level).max().unwrap_or(Level::Ok);
        Self { level, findings }
    }

    /// Returns the report as one line of JSON.
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("it is plain data")
    }

    /// Returns the exit code. Warnings do not change it.
    pub fn exit(&self) -> Exit {
        if self.level == Level::Failure { Exit::ChecksFailed } else { Exit::Ok }
    }
}

fn configuration(
    config: &Config,
    problems: &[&Problem],
    of_dir: Option<&DataDirError>,
) -> Vec<Finding> {
    let remedy = "correct it; docs/reference/configuration.md explains the key";
    let mut findings: Vec<_> = problems.iter().map(|it| CONFIG.failure(it, remedy)).collect();
    let remedy = match of_dir {
        Some(DataDirError::Removed { .. }) => membership::after_removal(),
        Some(DataDirError::LogMissing { .. }) => membership::after_loss(config),
        Some(DataDirError::Superseded { .. }) => "empty data-dir, and start the node again".into(),
        _ => "correct data-dir or the node's id, or start a new node on an empty directory".into(),
    };
    findings.extend(of_dir.map(|error| CONFIG.failure(error, remedy)));
    let is_right = findings.is_empty();
    let remedy = "change it, unless it is intended";
    findings.extend(config.warnings().iter().map(|warning| CONFIG.warning(warning, remedy)));
    if is_right {
        let (node, cluster) = (config.process.node_id, &config.cluster.name);
        findings.insert(0, CONFIG.ok(format_args!("node {node} of cluster {cluster}")));
    }
    findings
}

impl Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Finding { check, level, what, remedy } in &self.findings {
            let level = match level {
                Level::Ok => "ok",
                Level::Warning => "warning",
                Level::Failure => "FAILURE",
            };
            writeln!(f, "{level:8}{check:12} {}", printable(what))?;
            if let Some(remedy) = remedy {
                writeln!(f, "{:21}-> {}", "", printable(remedy))?;
            }
        }
        Ok(())
    }
}
