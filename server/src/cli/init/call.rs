//! Asks and changes the directory's running cluster, by running `leasehold` as its administrator. Only
//! its exit code and its JSON are interpreted.
//!
//! Linking the client library instead would put a second runtime into the server.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::{env, fs};

use clap::Args;
use leasehold_protocol::error::ErrorCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::directory::Directory;
use super::node::Node;
use super::{CA, CLIENTS, NODES, OPERATOR, at, open, policy};
use crate::cli::Failure;
use crate::cli::cert::{Certificate, Ledger};
use crate::exit::Exit;

const PROGRAM: &str = "leasehold";
/// The exit codes of `leasehold` after which nothing has changed: wrong input, no cluster, a refusal.
const NOT_DONE: [i32; 3] = [2, 122, 123];
/// A shell's exit code for a program that it does not find.
const NOT_FOUND: i32 = 127;

/// Shows every difference, also those that would be refused, and changes nothing.
pub(super) const COMPARE: [&str; 2] = ["--dry-run", "--allow-revival"];

/// How to call `leasehold`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct Call {
    /// Apply with the endpoints and credentials in the LEASEHOLD_ variables, not with those of `ops`
    #[arg(long)]
    from_env: bool,
}

/// One edition of the cluster's policy.
#[derive(Deserialize)]
pub(super) struct Policy {
    pub(super) cluster_id: String,
    /// By the id of each earlier cluster, the last of its editions that has led to this one.
    #[serde(default)]
    pub(super) inherited_editions: std::collections::BTreeMap<String, u64>,
    /// 0 while the nodes use their files.
    pub(super) edition: u64,
    pub(super) permissions: String,
    pub(super) revoked_certificates: u64,
    pub(super) nodes: Members,
}

/// What a proposal has changed, or would change.
#[derive(Deserialize)]
pub(super) struct Applied {
    pub(super) edition: u64,
    /// The `differences`, and lines about revocations that stay although the list lacks them.
    pub(super) changes: Vec<String>,
    pub(super) differences: Vec<String>,
    summary: Vec<String>,
    /// A dry run has none.
    #[serde(default)]
    pub(super) nodes: Members,
}

impl Applied {
    /// Returns these lines, and then those about the edition and the nodes.
    pub(super) fn report(&self, lines: &[String]) -> String {
        [lines, &self.summary].concat().join("\n") + "\n"
    }
}

#[derive(Default, Deserialize)]
pub(super) struct Members(Vec<Member>);

#[derive(Deserialize)]
struct Member {
    node: u64,
    /// `None` if the node does not answer.
    edition: Option<u64>,
}

impl Members {
    /// Returns the ids of the members that do not answer.
    pub(super) fn silent(&self) -> impl Iterator<Item = u64> {
        self.0.iter().filter(|member| member.edition.is_none()).map(|member| member.node)
    }

    /// Whether the node with this configured id is a member, and its peers accept it.
    pub(super) fn is_connected(&self, id: u64) -> bool {
        let mut connected = self.0.iter().filter(|it| it.edition.is_some()).map(|it| it.node);
        connected.any(|node| node == id || node % leasehold_protocol::member::SEATS == id)
    }
}

/// Why a call has failed.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct CallError {
    #[serde(rename = "message")]
    pub(super) why: String,
    /// Whether the cluster may have made the change all the same.
    pub(super) is_unknown: bool,
    /// The name of the error's code.
    error: String,
    /// Whether another operator's change of the policy came first.
    #[serde(skip)]
    is_overtaken: bool,
}

impl CallError {
    pub(super) fn overtaken() -> Self {
        Self { is_overtaken: true, .."the policy has changed meanwhile".to_owned().into() }
    }

    /// Whether a cluster runs, and does not know the caller. It may have a policy.
    pub(super) fn is_identity_refused(&self) -> bool {
        self.error == ErrorCode::IDENTITY_REFUSED.name()
    }
}

impl From<String> for CallError {
    fn from(why: String) -> Self {
        Self { why, ..Self::default() }
    }
}

impl From<CallError> for Failure {
    fn from(CallError { why, is_unknown, is_overtaken, .. }: CallError) -> Self {
        let outcome = if is_unknown { "the outcome is unknown" } else { "nothing was changed" };
        Self { exit: Exit::NotApplied, why: format!("{why}\n{outcome}"), is_overtaken }
    }
}

impl Call {
    pub(super) fn fetch(&self, dir: &Directory) -> Result<Policy, CallError> {
        let fetched = self.run(dir, &["policy", "show", "--permissions"]);
        // A note that cannot be written opens nothing either.
        let fetched = fetched.inspect(|it: &Policy| _ = open::note(dir).bind(&it.cluster_id));
        fetched.map_err(|mut error: CallError| {
            if error.is_identity_refused() && policy::is_carried(dir) {
                let _ = write!(
                    error.why,
                    "\nif the cluster has lost its policy, its nodes know only the credentials in their \
                     own files: if this is the newest copy, give each node its files from {}, and reload it",
                    dir.join(NODES).display()
                );
            }
            // Reading changes nothing, however it ends.
            CallError { is_unknown: false, ..error }
        })
    }

    /// Returns whether the cluster says that it is closed. A later call explains why one does not answer.
    pub(super) fn is_closed(&self, dir: &Directory) -> bool {
        #[derive(Deserialize)]
        struct Status {
            is_closed: bool,
        }
        let Ok(output) = self.output(dir, &["status"], &["--json"]) else { return false };
        let printed = String::from_utf8_lossy(&output.stdout);
        let status = serde_json::from_str::<Status>(printed.lines().last().unwrap_or_default());
        status.is_ok_and(|status| status.is_closed)
    }

    /// Proposes the successor of `edition`, which also revokes what the lists in `crl` revoke.
    pub(super) fn apply(
        &self,
        dir: &Directory,
        edition: u64,
        proposal: (&str, Option<&str>),
        flags: &[&str],
    ) -> Result<Applied, CallError> {
        self.propose(dir, proposal, &[&[&*format!("--replace={edition}")], flags].concat())
    }

    /// Fails if the permissions bring back what the cluster has withdrawn. `apply` lets rights return,
    /// because it names an edition.
    pub(super) fn check_returns_nothing(
        &self,
        dir: &Directory,
        permissions: &str,
    ) -> Result<(), CallError> {
        let tried = self.propose(dir, (permissions, None), &["--dry-run"]);
        tried.map(drop).map_err(|error| error.why.into())
    }

    fn propose(
        &self,
        dir: &Directory,
        (permissions, crl): (&str, Option<&str>),
        flags: &[&str],
    ) -> Result<Applied, CallError> {
        // Not in the directory, where an interrupted command would leave them, unless it must be.
        let files = tempfile::tempdir().or_else(|_| tempfile::tempdir_in(dir.join("")));
        let files = files.map_err(at(&env::temp_dir()))?;
        let root = std::path::absolute(files.path()).map_err(at(files.path()))?;
        let mut args: Vec<PathBuf> =
            ["policy", "apply", "--from-directory"].iter().chain(flags).map(Into::into).collect();
        for (flag, text) in [("--permissions", Some(permissions)), ("--crl", crl)] {
            let Some(text) = text else { continue };
            let file = root.join(flag.trim_start_matches('-'));
            fs::write(&file, text).map_err(at(&file))?;
            args.extend([flag.into(), file]);
        }
        self.run(dir, &args)
    }

    /// Runs a command whose output is meant for the operator, and returns that.
    pub(super) fn relay(&self, dir: &Directory, args: &[&str]) -> Result<String, String> {
        let output = self.output(dir, args, &[])?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Returns the directory of `ops`, unless the caller's variables stand in for it.
    fn operator(&self, dir: &Directory) -> Option<PathBuf> {
        let own = dir.join(CLIENTS).join(OPERATOR);
        (!self.from_env && own.join("env").exists()).then_some(own)
    }

    fn output(
        &self,
        dir: &Directory,
        args: &[impl AsRef<OsStr>],
        flags: &[&str],
    ) -> Result<Output, String> {
        let output = program(dir, self.operator(dir).as_deref())?.args(args).args(flags).output();
        output.map_err(|error| format!("cannot run sh: {error}"))
    }

    pub(super) fn run<T: DeserializeOwned>(
        &self,
        dir: &Directory,
        args: &[impl AsRef<OsStr>],
    ) -> Result<T, CallError> {
        let output = self.output(dir, args, &["--json"])?;
        let code = output.status.code();
        // An `env` may print something first.
        let printed = String::from_utf8_lossy(&output.stdout);
        let json = printed.lines().last().unwrap_or_default();
        let mut error = match code {
            Some(0 | NOT_FOUND) => match serde_json::from_str(json) {
                Ok(answer) => return Ok(answer),
                Err(_) => {
                    format!("install this release's `{PROGRAM}` beside leaseholdd or in PATH")
                        .into()
                }
            },
            _ => serde_json::from_str::<CallError>(json).unwrap_or_else(|_| {
                String::from_utf8_lossy(&output.stderr).trim().to_owned().into()
            }),
        };
        if let Some(env) = self.operator(dir).map(|own| own.join("env")) {
            let env = env.display();
            let _ = write!(
                error.why,
                "\n(asked with {env}; --from-env uses your own LEASEHOLD_ variables)"
            );
        }
        error.is_unknown = !code.is_some_and(|code| code == NOT_FOUND || NOT_DONE.contains(&code));
        Err(error)
    }
}

/// Returns a command that runs `leasehold` with the `env` in `operator`, or else with the caller's.
fn program(dir: &Directory, operator: Option<&Path>) -> Result<Command, String> {
    let mut shell = Command::new("sh");
    if let Some(own) = operator {
        shell.current_dir(own).args(["-c", r#". ./env && exec "$0" "$@""#]);
    } else if env::var_os("LEASEHOLD_ENDPOINTS").is_some_and(|it| !it.is_empty()) {
        // The variables may be those of another cluster.
        let (nodes, own) = (Node::all(dir)?, Ledger::read(&dir.join(CA)).ok());
        let trusted =
            env::var_os("LEASEHOLD_CA").and_then(|it| Certificate::read_all(it.as_ref()).ok());
        if trusted.zip(own).is_some_and(|(all, own)| !all.contains(&own.ca)) {
            let why =
                "LEASEHOLD_CA lacks this directory's CA, so the variables are for another cluster";
            return Err(why.to_owned());
        }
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
