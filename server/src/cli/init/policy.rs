//! Brings a change of the permissions or of the revocation list to the nodes.
//!
//! Either the operator copies the files, or `leasehold policy apply` makes them the cluster's policy.
//! A cluster that has a policy ignores its nodes' permissions files, so applying is the default from
//! then on. A change is written before it is applied, so a failed attempt can be repeated.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;

use super::directory::Directory;
use super::node::Node;
use super::{CA, CLIENTS, OPERATOR, PERMISSIONS, Place, at, edit, revoke};
use crate::access;
use crate::cli::cert::CRL;
use crate::cli::{Failure, path_parser};
use crate::exit::Exit;

/// The file in which `leasehold policy apply` records the edition that the directory is based on.
const EDITION: &str = "policy-edition";
const PROGRAM: &str = "leasehold";
/// A shell's exit code for a program that it does not find.
const NOT_FOUND: i32 = 127;

/// Whether and how to apply a change.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Applying {
    /// Apply the change to the running cluster; the default once a policy has been applied from DIR
    #[arg(long)]
    apply: bool,
    /// Change only the files
    #[arg(long, conflicts_with = "apply")]
    no_apply: bool,
    #[command(flatten)]
    call: Call,
}

/// How to call `leasehold policy apply`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
struct Call {
    /// Apply with the endpoints and credentials in the LEASEHOLD_ variables, not with those of `ops`
    #[arg(long)]
    from_env: bool,
    /// Confirm that the nodes that do not answer run 0.4.0 or later
    #[arg(long)]
    assume_upgraded: bool,
}

/// `leaseholdd tenant apply`.
#[derive(Debug, Args)]
pub struct Apply {
    /// Apply this file, and then copy it over the permissions of every node in DIR
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    permissions: Option<PathBuf>,
    /// Only show the difference
    #[arg(long)]
    dry_run: bool,
    /// Replace this edition of the policy, although DIR is based on another one
    #[arg(long, value_name = "EDITION")]
    replace: Option<u64>,
    /// Confirm that withdrawn credentials may work again
    #[arg(long)]
    allow_revival: bool,
    #[command(flatten)]
    call: Call,
    #[command(flatten)]
    place: Place,
}

impl Applying {
    /// Whether the change reaches the cluster before the command ends.
    pub(super) fn is_immediate(&self, dir: &Directory) -> bool {
        self.apply || is_carried(dir) && !self.no_apply
    }

    /// Commits the changes, and applies them or says how to. Returns what is left to print, which
    /// begins with `before` and ends with `after`.
    pub(super) fn deliver(
        &self,
        dir: &mut Directory,
        before: &str,
        after: &str,
    ) -> Result<String, Failure> {
        if self.is_immediate(dir) {
            return self.apply(dir, before, after);
        }
        let apply = dir.command("tenant apply");
        let step = if is_carried(dir) {
            format!("nothing changes in the cluster until you run {apply}\n")
        } else {
            let notes = revoke::enable(dir)?;
            match dir.reload_step() {
                none if none.is_empty() => none,
                copy => format!(
                    "{notes}{copy}or copy nothing, and let the cluster carry its policy from now \
                     on: {apply}\n"
                ),
            }
        };
        dir.commit()?;
        Ok(format!("{before}{step}{after}"))
    }

    fn apply(&self, dir: &mut Directory, before: &str, after: &str) -> Result<String, Failure> {
        // The cluster does not know the operator's next access token yet.
        let withheld = self.call.operator(dir).map(|own| dir.withhold(&own)).unwrap_or_default();
        dir.commit()?;
        print!("{before}");
        if let Err(why) = common_permissions(dir).and_then(|file| self.call.run(dir, &file, &[])) {
            let apply = dir.command("tenant apply");
            return Err(not_applied(if withheld.is_empty() {
                format!("{why}\nthe change is saved; when that is put right, run {apply}\n{after}")
            } else {
                format!("{why}\n{OPERATOR} keeps its credential; repeat this command")
            }));
        }
        dir.resume(withheld);
        dir.commit()?;
        Ok(after.to_owned())
    }
}

impl Apply {
    pub(super) fn run(&self) -> Result<String, Failure> {
        let mut dir = Directory::open(&self.place.dir)?;
        let file = self.permissions.clone().map_or_else(|| common_permissions(&dir), Ok)?;
        access::read(&file)?;
        let text = leasehold_input::toml::read(&file)?;
        let mut flags = Vec::new();
        flags.extend(self.dry_run.then(|| "--dry-run".to_owned()));
        flags.extend(self.replace.map(|edition| format!("--replace={edition}")));
        flags.extend(self.allow_revival.then(|| "--allow-revival".to_owned()));
        self.call.run(&dir, &file, &flags).map_err(not_applied)?;
        if self.permissions.is_some() && !self.dry_run {
            for copy in dir.copies(PERMISSIONS) {
                dir.put(copy, text.clone(), 0o640);
            }
            dir.commit()?;
        }
        Ok(String::new())
    }
}

impl Call {
    /// Returns the operator's directory, if its credentials are to be used.
    fn operator(&self, dir: &Directory) -> Option<PathBuf> {
        let own = dir.join(CLIENTS).join(OPERATOR);
        (!self.from_env && own.join("env").exists()).then_some(own)
    }

    /// Runs `leasehold policy apply`, which prints its own report.
    fn run(&self, dir: &Directory, permissions: &Path, flags: &[String]) -> Result<(), String> {
        let absolute = |path: &Path| std::path::absolute(path).map_err(at(path));
        let mut command = self.program(dir)?;
        command.args(["policy", "apply", "--permissions"]).arg(absolute(permissions)?);
        // A directory of 0.2.0 has no list before its first revocation.
        let mut lists = [dir.join(CA).join(CRL)].into_iter().chain(dir.copies(CRL));
        if let Some(list) = lists.find(|list| list.exists()) {
            command.arg("--crl").arg(absolute(&list)?);
        }
        command.arg("--edition-file").arg(absolute(&dir.join(EDITION))?).args(flags);
        command.args(self.assume_upgraded.then_some("--assume-upgraded"));
        let status = command.status().map_err(|error| format!("cannot run sh: {error}"))?;
        match (status.code(), self.operator(dir)) {
            (Some(0), _) => Ok(()),
            (Some(NOT_FOUND), _) => {
                Err(format!("install `{PROGRAM}` beside leaseholdd or in PATH"))
            }
            (_, None) => Err("the cluster has not confirmed the policy".to_owned()),
            (_, Some(own)) => Err(format!(
                "the cluster has not confirmed the policy (applied with {}; --from-env uses your \
                 own LEASEHOLD_ variables)",
                own.join("env").display()
            )),
        }
    }

    /// Returns a command that runs `leasehold` as an administrator of the directory's cluster.
    fn program(&self, dir: &Directory) -> Result<Command, String> {
        let mut shell = Command::new("sh");
        if let Some(own) = self.operator(dir) {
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
}

/// Whether the cluster carries its policy, as far as the directory knows.
pub(super) fn is_carried(dir: &Directory) -> bool {
    dir.join(EDITION).exists()
}

/// Returns one of the nodes' permissions files, which must be equal.
fn common_permissions(dir: &Directory) -> Result<PathBuf, String> {
    let read = |file: &Path| {
        let text = leasehold_input::toml::read(file).map(|text| edit::line_feeds(&text));
        text.map_err(|why| format!("{}: {why}", file.display()))
    };
    let mut copies = dir.copies(PERMISSIONS).into_iter();
    let first = copies.next().ok_or_else(|| format!("no node has a {PERMISSIONS}"))?;
    let text = read(&first)?;
    for other in copies {
        if read(&other)? != text {
            let apply = dir.command("tenant apply --permissions FILE");
            let (first, other) = (first.display(), other.display());
            return Err(format!("{first} and {other} differ; choose one with {apply}"));
        }
    }
    Ok(first)
}

fn not_applied(why: String) -> Failure {
    Failure { exit: Exit::NotApplied, why }
}
