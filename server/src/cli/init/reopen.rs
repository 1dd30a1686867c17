//! `leaseholdd reopen`: the way back in after a loss of all data, or after a restore.
//!
//! The cluster and the directory get the revocations of both, and the newer permissions. If neither is based on the
//! other, the operator must choose. If neither knows of a policy, each node keeps its own files, and all nodes must
//! answer and refuse what the directory revokes.
//!
//! Invariant: the cluster is opened only after its nodes refuse all that the directory has revoked.

use std::time::Duration;

use clap::Parser;
use leasehold_input::duration;

use super::call::{COMPARE, Call, CallError, Policy};
use super::directory::Directory;
use super::kubernetes::Namespace;
use super::policy::{self, Newer};
use super::{CA, PERMISSIONS, Place, at, revocations, revoke};
use crate::cli::Failure;
use crate::cli::cert::CRL;
use crate::policy::revived_serial;

/// Bring back the access policy after a loss or a restore, and then open the cluster
#[derive(Debug, Parser)]
#[command(name = "reopen")]
pub struct Reopen {
    /// Longest TTL that any client of the old cluster has used, such as 30s; shortens the wait to that time
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    longest_ttl: Option<Duration>,
    /// How long the old cluster has answered no client, such as 10m; shortens the wait by that time
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    old_cluster_silent_for: Option<Duration>,
    #[command(flatten)]
    call: Call,
    #[command(flatten)]
    place: Place,
}

impl Reopen {
    /// Changes the cluster and the directory, and returns what to print.
    pub fn run(&self) -> Result<String, Failure> {
        let mut dir = Directory::open(&self.place.dir)?;
        let policy = self.call.fetch(&dir).map_err(|mut error| {
            error.why += "\n`leasehold status` says what the nodes wait for";
            error
        })?;
        let report = if policy.edition == 0 && !policy::is_carried(&dir) {
            self.check_files(&dir, &policy)?
        } else {
            self.bring_back(&mut dir, &policy)?
        };
        let note = super::open::note(&dir);
        note.spend().map_err(at(note.path()))?;
        let claims = self.claims();
        open(&dir, &self.call, &report, &claims.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Returns what the operator states about the old cluster, as options of `leasehold reopen`.
    fn claims(&self) -> Vec<String> {
        let all = [
            ("longest-ttl", self.longest_ttl),
            ("old-cluster-silent-for", self.old_cluster_silent_for),
        ];
        let option = |(name, time): (&str, Option<Duration>)| {
            Some(format!("--{name}={}ms", time?.as_millis()))
        };
        all.into_iter().filter_map(option).collect()
    }

    /// Gives the cluster and the directory the newer permissions, and the revocations of both.
    fn bring_back(&self, dir: &mut Directory, policy: &Policy) -> Result<String, Failure> {
        let permissions = match policy::newer(dir, policy)? {
            Newer::Policy => policy::with_own_revocations(dir, &policy.permissions)?,
            Newer::Directory if policy.edition == 0 => {
                let own = policy::common_permissions(dir)?;
                self.check_files_are_not_newer(dir, &own)?;
                own
            }
            newer @ (Newer::Directory | Newer::Unknown) => {
                let enforced = revocations::parse(&policy.permissions)?;
                let own = revocations::join(&policy::common_permissions(dir)?, enforced.revoked())?;
                if newer == Newer::Unknown {
                    self.check_agrees(dir, policy, &own)?;
                } else if !policy::is_of_known_cluster(dir, policy) {
                    self.check_is_not_older(dir, policy, &own)?;
                }
                own
            }
        };
        revoke::follow(dir, &self.call, policy).map_err(CallError::from)?;
        // Joins the copies of the list, one of which may be the only one that has a certificate.
        let notes = revoke::publish(dir, &dir.join(CA), &[])?;
        let crl = policy::list(dir)?;
        let applied = self.call.apply(dir, policy.edition, (&permissions, crl.as_deref()), &[])?;
        policy::set_permissions(dir, &permissions);
        policy::set_basis(dir, policy, applied.edition);
        dir.commit()?;
        Ok(applied.report(&applied.differences) + &notes)
    }

    /// A higher edition of an unknown cluster may be from another restore of the same backup, but also
    /// from before an earlier loss, after which the editions began anew.
    fn check_is_not_older(
        &self,
        dir: &Directory,
        policy: &Policy,
        own: &str,
    ) -> Result<(), CallError> {
        if self.call.check_returns_nothing(dir, own).is_ok() {
            return Ok(());
        }
        self.check_agrees(dir, policy, own)
    }

    /// Without a policy, only the nodes' files can show that the directory is an older copy.
    fn check_files_are_not_newer(&self, dir: &Directory, own: &str) -> Result<(), CallError> {
        self.call.check_returns_nothing(dir, own).map_err(|mut error| {
            error.why += "\nrun this command on the newest copy of the directory. The options that confirm a \
                          change are those of `leaseholdd tenant apply`";
            error
        })
    }

    /// Only the operator can choose between permissions that have both changed.
    fn check_agrees(&self, dir: &Directory, policy: &Policy, own: &str) -> Result<(), CallError> {
        let compared = self.call.apply(dir, policy.edition, (own, None), &COMPARE)?;
        if compared.differences.is_empty() {
            return Ok(());
        }
        Err(format!(
            "neither the directory nor the cluster's policy is based on the other; the directory \
             would make these changes:\n{}\nif it is the newest copy, run {}, and then this command again. \
             If the cluster's policy is the newest, run `leasehold reopen --access-is-current`",
            compared.differences.join("\n"),
            dir.command(&format!("tenant apply --replace {}", policy.edition))
        )
        .into())
    }

    /// Fails unless every node's own files refuse all that the directory's do.
    fn check_files(&self, dir: &Directory, policy: &Policy) -> Result<String, Failure> {
        if let Some(node) = policy.nodes.silent().next() {
            let why = format!(
                "node {node} does not answer, so its files cannot be checked; start it. If it cannot \
                 return with old files, and the others have the newest, run `leasehold reopen \
                 --access-is-current`"
            );
            return Err(CallError::from(why).into());
        }
        let (own, crl) = (policy::common_permissions(dir)?, policy::list(dir)?);
        let mut lacking = self.call.apply(dir, 0, (&own, crl.as_deref()), &COMPARE)?.differences;
        let revives_certificates = lacking.iter().any(|line| revived_serial(line).is_some());
        // Such a line is about a credential that only the directory accepts.
        lacking.retain(|line| !line.starts_with('+'));
        if lacking.is_empty() {
            return Ok("the directory knows of no access policy, and the nodes' files are as new as its own\n".to_owned());
        }
        let lacking = lacking.join("\n");
        // Its files would take back what only the nodes know.
        if revives_certificates || self.call.check_returns_nothing(dir, &own).is_err() {
            let why = format!(
                "the nodes have revocations that the directory lacks, so it may be an older copy; it would \
                 also make these changes:\n{lacking}\nrun this command on the newest copy. If the nodes' files \
                 are the newest, run `leasehold reopen --access-is-current`"
            );
            return Err(CallError::from(why).into());
        }
        let step = if let Some(namespace) = Namespace::of(dir) {
            format!("give the pods their files:\n{}{}", namespace.apply(dir), namespace.roll_out())
        } else {
            let files = [dir.copies(PERMISSIONS), dir.copies(CRL)].concat();
            let lines: Vec<_> =
                files.iter().map(|file| format!("  {}\n", file.display())).collect();
            format!("give each node its files, and reload it:\n{}", lines.concat())
        };
        let why = format!(
            "the nodes lack changes of the directory:\n{lacking}\nif it is the newest copy, {step}then run this again"
        );
        Err(CallError::from(why).into())
    }
}

/// Tells the cluster that its access is current. Returns `report`, and what the cluster does next.
pub(super) fn open(
    dir: &Directory,
    call: &Call,
    report: &str,
    flags: &[&str],
) -> Result<String, Failure> {
    match call.relay(dir, &[&["reopen", "--access-is-current"], flags].concat()) {
        Ok(said) => Ok(format!("{report}{said}")),
        Err(why) => {
            let again = dir.command("reopen");
            let why = format!("{report}{why}if the cluster is closed, it stays so; run {again}");
            Err(Failure::not_applied(why))
        }
    }
}
