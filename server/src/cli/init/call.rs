//! Asks and changes the directory's running cluster, by running `leasehold` as its administrator.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use clap::Args;
use serde::Deserialize;

use super::directory::Directory;
use super::node::Node;
use super::{CLIENTS, OPERATOR, at};
use crate::cli::Failure;
use crate::exit::Exit;

const PROGRAM: &str = "leasehold";
/// The exit codes of `leasehold` after which nothing has changed: wrong input, no cluster, a refusal.
const NOT_DONE: [i32; 3] = [2, 122, 123];
/// A shell's exit code for a program that it does not find.
const NOT_FOUND: i32 = 127;

/// How to call `leasehold`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct Call {
    /// Apply with the endpoints and credentials in the LEASEHOLD_ variables, not with those of `ops`
    #[arg(long)]
    from_env: bool,
    /// Confirm that the nodes that do not answer run 0.4.0 or later
    #[arg(long)]
    assume_upgraded: bool,
}

/// One edition of the cluster's policy, as `leasehold policy show` prints it.
#[derive(Deserialize)]
pub(super) struct Policy {
    /// 0 while the nodes use their files.
    pub(super) edition: u64,
    pub(super) permissions: String,
    nodes: Vec<Enforced>,
}

#[derive(Deserialize)]
struct Enforced {
    node: u64,
    /// `None` if the node does not answer.
    edition: Option<u64>,
}

impl Policy {
    /// Returns the present id of a node, if it is a member and its peers accept it.
    pub(super) fn connected(&self, id: u64) -> Option<u64> {
        let mut connected = self.nodes.iter().filter(|it| it.edition.is_some()).map(|it| it.node);
        connected.find(|node| *node == id || node % leasehold_protocol::member::SEATS == id)
    }
}

/// Why a call has failed.
pub(super) struct CallError {
    pub(super) why: String,
    /// Whether the cluster may have made the change all the same.
    pub(super) is_unknown: bool,
}

impl From<String> for CallError {
    fn from(why: String) -> Self {
        Self { why, is_unknown: false }
    }
}

impl From<CallError> for Failure {
    fn from(CallError { why, is_unknown }: CallError) -> Self {
        let outcome = if is_unknown { "the outcome is unknown" } else { "nothing was changed" };
        Self { exit: Exit::NotApplied, why: format!("{why}\n{outcome}") }
    }
}

impl Call {
    pub(super) fn fetch(&self, dir: &Directory) -> Result<Policy, CallError> {
        let json = self.run(dir, &["--json", "policy", "show", "--permissions"])?;
        Ok(serde_json::from_str(&json)
            .map_err(|error| format!("`{PROGRAM} policy show`: {error}"))?)
    }

    /// Proposes the successor of `edition`, which also revokes what the lists in `crl` revoke. Returns
    /// the report, and the edition that the cluster has afterwards.
    pub(super) fn apply(
        &self,
        dir: &Directory,
        edition: u64,
        (permissions, crl): (&str, Option<&str>),
        flags: &[&str],
    ) -> Result<(String, u64), CallError> {
        // Not in the directory, where an interrupted command would leave them, unless it must be.
        let files = tempfile::tempdir().or_else(|_| tempfile::tempdir_in(dir.join("")));
        let files = files.map_err(at(&env::temp_dir()))?;
        let root = std::path::absolute(files.path()).map_err(at(files.path()))?;
        let mut args: Vec<PathBuf> =
            ["policy", "apply"].iter().chain(flags).map(Into::into).collect();
        args.extend(self.assume_upgraded.then(|| "--assume-upgraded".into()));
        let edition = edition.to_string();
        for (flag, text) in [
            ("--permissions", Some(permissions)),
            ("--crl", crl),
            ("--edition-file", Some(&*edition)),
        ] {
            let Some(text) = text else { continue };
            let file = root.join(flag.trim_start_matches('-'));
            fs::write(&file, text).map_err(at(&file))?;
            args.extend([flag.into(), file]);
        }
        let report = self.run(dir, &args)?;
        let next = fs::read_to_string(root.join("edition-file")).ok();
        let next = next.and_then(|text| text.trim().parse().ok());
        next.map(|next| (report.clone(), next)).ok_or(CallError { why: report, is_unknown: true })
    }

    /// Returns what `leasehold` prints.
    pub(super) fn run(
        &self,
        dir: &Directory,
        args: &[impl AsRef<OsStr>],
    ) -> Result<String, CallError> {
        let own = dir.join(CLIENTS).join(OPERATOR);
        let own = (!self.from_env && own.join("env").exists()).then_some(own);
        let output = program(dir, own.as_deref())?.args(args).output();
        let output = output.map_err(|error| format!("cannot run sh: {error}"))?;
        let [out, err] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        let code = match output.status.code() {
            Some(0) => return Ok(out.into_owned()),
            Some(NOT_FOUND) => {
                return Err(format!("install `{PROGRAM}` beside leaseholdd or in PATH").into());
            }
            code => code,
        };
        let json = serde_json::from_str::<serde_json::Value>(&out).unwrap_or_default();
        let why = json["message"].as_str().map_or_else(|| format!("{out}{err}"), str::to_owned);
        let with = own.map(|own| {
            let env = own.join("env");
            format!(
                "\n(asked with {}; --from-env uses your own LEASEHOLD_ variables)",
                env.display()
            )
        });
        let why = format!("{}{}", why.trim_end(), with.unwrap_or_default());
        Err(CallError { why, is_unknown: !code.is_some_and(|code| NOT_DONE.contains(&code)) })
    }
}

/// Returns a command that runs `leasehold` with the `env` in `operator`, or else with the caller's.
fn program(dir: &Directory, operator: Option<&Path>) -> Result<Command, String> {
    let mut shell = Command::new("sh");
    if let Some(own) = operator {
        shell.current_dir(own).args(["-c", r#". ./env && exec "$0" "$@""#]);
    } else if env::var_os("LEASEHOLD_ENDPOINTS").is_some_and(|it| !it.is_empty()) {
        // The variables may be those of another cluster.
        let nodes = Node::all(dir)?;
        shell.env("LEASEHOLD_CLUSTER", nodes[0].cluster()).args(["-c", r#"exec "$0" "$@""#]);
    } else {
        return Err(format!(
            "LEASEHOLD_ENDPOINTS is not set; set it and an administrator's credentials, which \
             stand in for {CLIENTS}/{OPERATOR}/env"
        ));
    }
    let beside = env::current_exe().ok().map(|server| server.with_file_name(PROGRAM));
    shell.arg(beside.filter(|path| path.is_file()).unwrap_or_else(|| PROGRAM.into()));
    Ok(shell)
}
