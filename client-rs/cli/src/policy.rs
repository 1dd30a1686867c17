//! `policy apply` and `policy show`: the permissions and revocations that the cluster carries.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use leasehold::admin::{Admin, ApplyPolicy, PolicyStatus};
use leasehold_input::{pem, toml};
use leasehold_protocol::access::{DIRECTORY_MARK, UNCHANGED};
use serde_json::{Value, json};

use super::exit::{CliError, FAILED, UNKNOWN};
use super::member::LOOK_EVERY;
use super::options::Options;
use super::say;
use super::times::utc;

/// How long a policy may take to come into force, in addition to `--timeout`.
const IN_FORCE_WITHIN: Duration = Duration::from_secs(10);

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand, Debug)]
enum Verb {
    /// Check permissions and revocations, show what changes, and enforce them on all nodes
    Apply(Apply),
    /// Show the edition of the policy, and the nodes that enforce it
    Show {
        /// Print only the permissions, as a file
        #[arg(long)]
        permissions: bool,
    },
}

#[derive(clap::Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
struct Apply {
    /// Permissions file; with --crl, the default is to keep the policy's permissions
    #[arg(long, value_name = "FILE", required_unless_present = "crl")]
    permissions: Option<PathBuf>,
    /// File with certificate revocation lists; earlier revocations stay in force
    #[arg(long, value_name = "FILE")]
    crl: Option<PathBuf>,
    /// File that records the edition on which the other files are based, so that they cannot undo a
    /// later change; it is created and updated
    #[arg(long, value_name = "FILE", requires = "permissions")]
    edition_file: Option<PathBuf>,
    /// Replace only this edition, whatever the edition file says
    #[arg(long, value_name = "EDITION", requires = "permissions")]
    replace: Option<u64>,
    /// Only check the policy, and show what would change
    #[arg(long)]
    dry_run: bool,
    /// Let revoked credentials work again if the files no longer revoke them
    #[arg(long)]
    allow_revival: bool,
    /// Change a policy that is kept in a directory of `leaseholdd init`, although that directory
    /// would undo the change after a loss
    #[arg(long)]
    bypass_directory: bool,
    /// The caller is such a directory
    #[arg(long, hide = true)]
    from_directory: bool,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let done = match args.verb {
        Verb::Apply(args) => apply(options, &args).await,
        Verb::Show { permissions } => show(options, permissions).await,
    };
    done.map(|()| ExitCode::SUCCESS)
}

async fn show(options: &Options, with_permissions: bool) -> Result<(), CliError> {
    let client = options.connect().await?;
    let mut policy = client.admin().policy(with_permissions).await?;
    policy.permissions = policy.permissions.replace(DIRECTORY_MARK, "");
    if options.json {
        let mut object = object(&policy);
        object["cluster_id"] = client.cluster_id().to_string().into();
        let ancestors = client.admin().policy_ancestors().await?.into_iter();
        object["inherited_editions"] = ancestors.map(|(id, last)| (id.to_string(), last)).collect();
        if with_permissions {
            object["permissions"] = policy.permissions.into();
        }
        say(&object.to_string())
    } else if policy.edition == 0 {
        let text = "the cluster has no policy: each node uses its own files";
        if with_permissions { Err(CliError::Usage(text.to_owned())) } else { say(text) }
    } else if with_permissions {
        policy.permissions.lines().try_for_each(|line| say(&line.replace('\t', " ")))
    } else {
        let PolicyStatus { edition, author, applied_ms, revoked_certificates: revoked, .. } =
            &policy;
        let at = utc(*applied_ms);
        say(&format!(
            "edition {edition}, applied by {author} at {at}; revoked certificates: {revoked}"
        ))?;
        about_nodes(&policy).iter().try_for_each(|line| say(line))
    }
}

async fn apply(options: &Options, args: &Apply) -> Result<(), CliError> {
    let (admin, request) = prepare(options, args).await?;
    let applied = request.await?;
    let (edition, has_changed) = (applied.edition, applied.edition != applied.replaced);
    if let Some(file) = args.edition_file.as_deref().filter(|_| !args.dry_run) {
        write_edition(file, edition)?;
    }
    let outcome = match (has_changed, args.dry_run) {
        (false, _) => format!("nothing changes: the cluster keeps edition {edition}"),
        (true, false) => format!("edition {edition} of the access policy is applied"),
        (true, true) => format!("this would be edition {edition}; nothing was changed"),
    };
    if !options.json {
        applied.changes.iter().chain([&outcome]).try_for_each(|line| say(line))?;
    }
    let limit = options.timeout().saturating_add(IN_FORCE_WITHIN);
    let policy = if args.dry_run { None } else { Some(await_force(&admin, edition, limit).await?) };
    let nodes = policy.as_ref().map_or_default(about_nodes);
    if !options.json {
        return nodes.iter().try_for_each(|line| say(line));
    }
    let mut object =
        policy.as_ref().map_or_else(|| json!({ "ok": true, "edition": edition }), object);
    let differences = applied.changes.iter().filter(|line| !line.starts_with(UNCHANGED));
    object["differences"] = differences.cloned().collect();
    object["summary"] = [outcome].into_iter().chain(nodes).collect();
    (object["changed"], object["changes"]) = (has_changed.into(), applied.changes.into());
    say(&object.to_string())
}

/// Reads all files before it connects, so that a mistake in them is reported first.
async fn prepare(options: &Options, args: &Apply) -> Result<(Admin, ApplyPolicy), CliError> {
    let permissions = args.permissions.as_deref().map(|file| toml::read(file).map_err(wrong(file)));
    let permissions = permissions.transpose()?;
    let lists = args.crl.as_deref().map(|file| pem::revocation_lists(file).map_err(wrong(file)));
    let lists = lists.transpose()?.unwrap_or_default();
    let replaces = match (args.replace, &args.edition_file) {
        (None, Some(file)) => Some(read_edition(file).map_err(wrong(file))?),
        (given, _) => given,
    };
    let admin = options.connect().await?.admin();
    let present = admin.policy(true).await?;
    let is_in_directory = present.permissions.contains(DIRECTORY_MARK);
    let (permissions, replaces) = match permissions {
        Some(permissions) => (permissions, replaces),
        None if present.edition == 0 => {
            return Err(CliError::Usage("the first edition needs --permissions".to_owned()));
        }
        None => (present.permissions, Some(present.edition)),
    };
    let mark = if is_in_directory || args.from_directory { DIRECTORY_MARK } else { "" };
    let request = admin.apply_policy(permissions.replace(DIRECTORY_MARK, "") + mark);
    let request = request.allow_revival(args.allow_revival);
    let request = lists.iter().fold(request, |request, list| request.revoking(&**list));
    let request = replaces.into_iter().fold(request, ApplyPolicy::replacing);
    let may_change_anything = args.from_directory || args.bypass_directory || args.dry_run;
    if is_in_directory && !may_change_anything {
        check_only_adds(request.clone()).await?;
    }
    Ok((admin, request.dry_run(args.dry_run)))
}

/// After a loss, a directory brings back the policy as it last saw it. That may cost an identity or a
/// token that was added without it, but must not undo a withdrawal.
async fn check_only_adds(request: ApplyPolicy) -> Result<(), CliError> {
    let changes = request.dry_run(true).await?.changes;
    let Some(change) =
        changes.iter().find(|line| !line.starts_with('+') && !line.starts_with(UNCHANGED))
    else {
        return Ok(());
    };
    Err(CliError::Usage(format!(
        "the policy is kept in a directory of `leaseholdd init`, which would undo this change after a \
         loss ({change}); use `leaseholdd tenant apply --permissions FILE` or `leaseholdd cert revoke`, \
         or add --bypass-directory"
    )))
}

fn wrong(file: &Path) -> impl FnOnce(String) -> CliError {
    move |why| CliError::Usage(format!("{}: {why}", file.display()))
}

fn read_edition(file: &Path) -> Result<u64, String> {
    if file.metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return Ok(0);
    }
    let text = toml::read(file)?;
    let number = text.trim_start_matches('\u{feff}').trim().parse();
    number.map_err(|_| "it must contain the number of an edition, and nothing else".to_owned())
}

fn write_edition(file: &Path, edition: u64) -> Result<(), CliError> {
    std::fs::write(file, format!("{edition}\n")).map_err(|error| {
        let text = format!("edition {edition} is applied, but {}: {error}", file.display());
        CliError::Command { code: FAILED, text }
    })
}

/// Waits until no node can serve a client under an earlier edition.
async fn await_force(
    admin: &Admin,
    edition: u64,
    limit: Duration,
) -> Result<PolicyStatus, CliError> {
    let in_force = async {
        loop {
            match admin.policy(false).await {
                Ok(policy) if policy.is_in_force => return policy,
                _ => tokio::time::sleep(LOOK_EVERY).await,
            }
        }
    };
    tokio::time::timeout(limit, in_force).await.map_err(|_| {
        let text = format!(
            "edition {edition} is stored, but not in force in every shard yet; the cluster \
             continues by itself: see `leasehold policy show` and `leasehold status`"
        );
        CliError::Command { code: UNKNOWN, text }
    })
}

/// Returns lines that say which nodes enforce the policy.
fn about_nodes(policy: &PolicyStatus) -> Vec<String> {
    let until = if policy.is_in_force { "; it serves no lock until it has caught up" } else { "" };
    let see = "; if that lasts, see `leasehold status`";
    let nodes = policy.nodes.iter().map(|(node, edition)| match edition {
        Some(edition) if *edition >= policy.edition => format!("node {node} enforces it"),
        Some(0) => format!("node {node} has stored no policy yet{see}"),
        Some(edition) => format!("node {node} still has edition {edition} on disk{see}"),
        None => format!("node {node} does not answer{until}"),
    });
    let pending = (!policy.is_in_force).then(|| "it is not in force in every shard yet".to_owned());
    nodes.chain(pending).collect()
}

fn object(policy: &PolicyStatus) -> Value {
    let nodes =
        policy.nodes.iter().map(|(node, edition)| json!({ "node": node.0, "edition": edition }));
    json!({
        "ok": true,
        "edition": policy.edition,
        "author": policy.author,
        "applied_ms": policy.applied_ms,
        "revoked_certificates": policy.revoked_certificates,
        "in_force": policy.is_in_force,
        "nodes": nodes.collect::<Vec<_>>(),
    })
}
