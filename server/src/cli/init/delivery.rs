//! Brings one command's change of access to the nodes.
//!
//! If the cluster has a policy, the command fetches it, makes its own change, applies the result, and
//! only then writes the directory. So a refusal leaves nothing behind, and neither an old copy of the
//! directory nor a change that was never applied gets into the cluster along with it. Without a policy,
//! the operator copies files.
//!
//! Invariant: a command that revokes succeeds only if the nodes enforce that, or with `--no-apply`.

use std::fmt::Write as _;

use clap::Args;
use serde::Deserialize;
use toml::Table;

use super::call::{Applied, Call, CallError, Policy};
use super::directory::Directory;
use super::{CA, CLIENTS, OPERATOR, PERMISSIONS, edit, policy, revocations, revoke};
use crate::cli::Failure;
use crate::cli::cert::{Certificate, Ledger, Revoked};

/// Names the policy in messages, where others name a file.
pub(super) const POLICY: &str = "the cluster's policy";

/// The answer of `leasehold end-sessions`.
#[derive(Deserialize)]
struct Ended {
    leases: u64,
    holds: u64,
    waits: u64,
    longest_ms: u64,
}

/// Whether and how to apply a change.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Applying {
    /// Apply the change to the running cluster; the default for revocations, and if the cluster has a policy
    #[arg(long)]
    apply: bool,
    /// Change only the files; the nodes do not know of the change until they get it
    #[arg(long, conflicts_with = "apply")]
    pub(super) no_apply: bool,
    /// With 0, let the first edition replace what the nodes enforce, although DIR differs from that
    #[arg(long, value_name = "0", conflicts_with = "no_apply", value_parser = ["0"])]
    #[arg(hide_possible_values = true)]
    replace: Option<String>,
    #[command(flatten)]
    call: Call,
}

/// The way by which a change reaches the nodes.
pub(super) enum Delivery {
    /// The operator copies files.
    Files,
    /// The cluster has a policy, and the change waits in the directory for `tenant apply`.
    Later,
    /// The command applies the change.
    Now(Draft),
}

/// The next edition of the policy.
pub(super) struct Draft {
    call: Call,
    /// The present edition, whose permissions the command edits.
    pub(super) policy: Policy,
    /// The certificates that the command revokes.
    revoked: Vec<Certificate>,
    /// The node that must lose its connections, or the change has missed its aim.
    pub(super) cuts_off: Option<u64>,
    /// The identity that has no credential left afterwards.
    pub(super) shuts_out: Option<String>,
}

/// Repeats a command on the next edition as long as other operators' changes come first.
pub(super) fn retrying(command: impl Fn() -> Result<String, Failure>) -> Result<String, Failure> {
    loop {
        match command() {
            Err(failure) if failure.is_overtaken => {}
            result => return result,
        }
    }
}

impl Applying {
    /// Like `open`, for a change that takes a credential away, and so must not be left in the files.
    pub(super) fn open_to_revoke(&self, dir: &mut Directory) -> Result<Delivery, Failure> {
        let may_use_files = !policy::is_carried(dir) && !self.apply && !self.no_apply;
        // A first policy would override the files, and all later changes of them.
        if may_use_files && self.replace.is_none() && !policy::is_as_init_wrote(dir)? {
            let policy = self.call.fetch(dir).map_err(with_no_apply)?;
            if policy.edition == 0 {
                let why = "the cluster has no access policy, and its access has been managed with \
                           files. To go on so, add --no-apply, and give every node its files. To let \
                           the cluster carry a policy, which overrides those files, add --apply";
                return Err(CallError::from(why.to_owned()).into());
            }
        }
        // The old cluster would not know of the revocation when its volumes come back.
        if !self.no_apply && self.call.is_closed(dir) {
            let why = "the cluster is closed, and may only lack its volumes; `leasehold status` names the \
                       next step. To revoke before you reopen it, add --no-apply";
            return Err(CallError::from(why.to_owned()).into());
        }
        Self { apply: true, ..self.clone() }.open(dir)
    }

    /// Asks the cluster how a change can reach it.
    pub(super) fn open(&self, dir: &mut Directory) -> Result<Delivery, Failure> {
        let is_carried = policy::is_carried(dir);
        if self.no_apply {
            return Ok(if is_carried { Delivery::Later } else { Delivery::Files });
        }
        let must_apply = self.apply || is_carried;
        let mut policy = match self.call.fetch(dir) {
            Ok(policy) => policy,
            Err(error) if must_apply || error.is_identity_refused() => {
                return Err(with_no_apply(error).into());
            }
            Err(CallError { why, .. }) => {
                dir.warning = Some(format!(
                    "only the files were changed; if the cluster has an access policy, it ignores \
                     their permissions. It could not be asked: {why}"
                ));
                return Ok(Delivery::Files);
            }
        };
        if policy.edition > 0 {
            policy::follow(dir, &self.call, &policy).map_err(CallError::from)?;
        } else if !must_apply {
            return Ok(Delivery::Files);
        } else {
            policy.permissions = policy::common_permissions(dir)?;
            if self.replace.is_none() {
                policy::check_equal(dir, &self.call, &policy, &policy.permissions, &[])?;
            }
        }
        Ok(Delivery::now(self.call.clone(), policy))
    }
}

impl Delivery {
    /// For a command that must also work while the cluster is down, and never makes the first edition.
    pub(super) fn if_reachable(dir: &mut Directory) -> Self {
        if !policy::is_carried(dir) {
            return Self::Files;
        }
        let call = Call::default();
        let Ok(policy) = call.fetch(dir) else { return Self::Later };
        if policy.edition == 0 {
            let why = "the cluster has no access policy any more, so its nodes use their own files; \
                       `leaseholdd tenant apply` gives it the policy of this directory";
            dir.warning = Some(why.to_owned());
            return Self::Later;
        }
        if let Err(why) = policy::follow(dir, &call, &policy) {
            dir.warning = Some(why);
            return Self::Later;
        }
        Self::now(call, policy)
    }

    const fn now(call: Call, policy: Policy) -> Self {
        Self::Now(Draft { call, policy, revoked: Vec::new(), cuts_off: None, shuts_out: None })
    }

    pub(super) fn draft(&mut self) -> Option<&mut Draft> {
        if let Self::Now(draft) = self { Some(draft) } else { None }
    }

    /// Changes the permissions of the policy and of every node, which `change` gets as text and parsed.
    pub(super) fn edit(
        &mut self,
        dir: &mut Directory,
        mut change: impl FnMut(&str, &Table) -> Result<String, String>,
    ) -> Result<(), String> {
        let mut checked = |old: &str| -> Result<String, String> {
            revocations::after_edit(&change(old, &edit::parse(old)?)?, old)
        };
        if let Some(Draft { policy, .. }) = self.draft() {
            let edited = edit::lines(&policy.permissions, &mut checked);
            let is_unreadable = revocations::parse(&policy.permissions).is_err();
            let apply = dir.command("tenant apply --permissions FILE");
            let remedy =
                if is_unreadable { format!("; correct that with {apply}") } else { String::new() };
            policy.permissions = edited.map_err(|why| format!("{POLICY}: {why}{remedy}"))?;
        }
        dir.copies(PERMISSIONS).iter().try_for_each(|file| dir.edit(file, &mut checked))
    }

    /// Revokes certificates of the directory's CA. Returns what to print.
    pub(super) fn revoke(
        &mut self,
        dir: &mut Directory,
        certificates: &[Certificate],
    ) -> Result<String, String> {
        if let Some(draft) = self.draft() {
            draft.revoked.extend_from_slice(certificates);
        }
        revoke::publish(dir, &dir.join(CA), certificates)
    }

    /// Applies the change or says how to, and writes the directory. Returns what to print, which
    /// begins with `before` and ends with `after`.
    pub(super) fn finish(
        &self,
        dir: &mut Directory,
        before: &str,
        after: &str,
    ) -> Result<String, Failure> {
        let apply = dir.command("tenant apply");
        let step = match self {
            Self::Now(draft) => return Ok(format!("{before}{}{after}", draft.finish(dir, after)?)),
            Self::Later => format!("nothing changes in the cluster until you run {apply}\n"),
            Self::Files => match (revoke::enable(dir)?, dir.reload_step()) {
                (_, none) if none.is_empty() => none,
                (notes, copy) => format!(
                    "{notes}{copy}or copy nothing, and let the cluster carry its policy from now \
                     on: {apply} lists the changes, and --replace 0 confirms them\n"
                ),
            },
        };
        dir.commit()?;
        Ok(format!("{before}{step}{after}"))
    }
}

impl Draft {
    /// Makes the draft the cluster's policy.
    pub(super) fn apply(&self, dir: &mut Directory) -> Result<Applied, CallError> {
        let Policy { edition, permissions, .. } = &self.policy;
        let crl = if *edition == 0 { policy::list(dir)? } else { self.own_list(dir)? };
        let applied = self.call.apply(dir, *edition, (permissions, crl.as_deref()), &[]);
        let is_overtaken = || self.call.fetch(dir).is_ok_and(|now| now.edition != *edition);
        let applied = applied.map_err(|error| {
            if !error.is_unknown && is_overtaken() { CallError::overtaken() } else { error }
        })?;
        policy::set_basis(dir, &self.policy, applied.edition);
        Ok(applied)
    }

    /// The cluster adds a list to what it has revoked before, so this one has only the new entries.
    fn own_list(&self, dir: &Directory) -> Result<Option<String>, String> {
        if self.revoked.is_empty() {
            return Ok(None);
        }
        let mut list = Revoked::new(&Ledger::read(&dir.join(CA))?);
        for certificate in &self.revoked {
            list.add(certificate);
        }
        list.sign(&dir.join(CA)).map(Some)
    }

    fn finish(&self, dir: &mut Directory, after: &str) -> Result<String, Failure> {
        // The operator must keep the access token that the cluster is known to accept.
        let may_save = !dir.is_changed(&dir.join(CLIENTS).join(OPERATOR).join("token"));
        let applied = match self.apply(dir) {
            Ok(applied) => applied,
            // The cluster may know a new credential now, so its files must not be lost.
            Err(error) if error.is_unknown && may_save => {
                dir.commit()?;
                let (mut failure, apply) = (Failure::from(error), dir.command("tenant apply"));
                let _ = write!(failure.why, ", so the change is saved; run {apply}\n{after}");
                return Err(failure);
            }
            Err(error) => return Err(error.into()),
        };
        let mut report = applied.report(&applied.differences);
        dir.commit().map_err(|why| format!("{report}but the directory was not written: {why}"))?;
        if let Some(id) = self.cuts_off.filter(|id| applied.nodes.is_connected(*id)) {
            let revoke = dir.command("cert revoke FILE");
            let why = format!(
                "{report}node {id} still answers, with a certificate that is not in the ledger; run {revoke}"
            );
            return Err(Failure::not_applied(why));
        }
        if let Some(name) = &self.shuts_out {
            // Only the node that took a wait knows its credential, and forgets that when it restarts.
            let args = ["end-sessions", name.as_str(), "--yes", "--reason", "revoked"];
            let Ended { leases, holds, waits, longest_ms } =
                self.call.run(dir, &args).map_err(|CallError { why, .. }| {
                    let again = format!("leasehold {}", args.join(" "));
                    let why =
                        format!("{report}{why}\n{name} may still wait for locks; run `{again}`");
                    Failure::not_applied(why)
                })?;
            let _ =
                writeln!(report, "{name}: leases ended: {leases}, holds: {holds}, waits: {waits}");
            if holds > 0 {
                let _ = writeln!(
                    report,
                    "the keys are passed on within {} s",
                    longest_ms.div_ceil(1000)
                );
            }
        }
        Ok(report)
    }
}

/// Adds the way around a cluster that cannot be asked.
fn with_no_apply(mut error: CallError) -> CallError {
    error.why += "\n--no-apply changes only the files";
    error
}
