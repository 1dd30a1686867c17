//! Decides whether a proposal may become the next edition, and describes the difference. No I/O.
//!
//! The policy remembers the credentials and rights that it has withdrawn, so that old files cannot return them
//! unasked. A version number in fetched files would miss the files that were written by hand. The directory of
//! `init` keeps the withdrawals as lines in the permissions, which outlive the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_protocol::access::{Apply, Proposal, UNCHANGED};
use leasehold_protocol::codec;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::limits::{MESSAGE_LEN_MAX, PERMISSIONS_LEN_MAX, POLICY_LEN_MAX};

use super::document::Policy;
use super::enforcer::Enforcer;
use super::nodes::MemberAccess;
use super::rights;
use crate::access::{self, Credential, Identity, Permissions};
use crate::tls::{Presented, Revocations, RevokedBy, Tls};

/// Maximum number of lines in a difference, so that it fits into one reply.
const CHANGES_MAX: usize = 1000;
/// Up to this many certificates are named in a line; each takes 42 bytes.
const NAMED_MAX: usize = 5;
/// The room for changes in a refusal, in bytes. The rest of an error's message is for the advice.
const LISTED_LEN_MAX: usize = MESSAGE_LEN_MAX - 450;

/// What surrounds the serial number in the line about a certificate that is no longer revoked.
const REVIVED: (&str, &str) = ("+ certificate ", ": valid again");

/// Returns the serial number of the certificate that a line of a difference makes valid again.
pub fn revived_serial(line: &str) -> Option<Vec<u8>> {
    let (before, after) = REVIVED;
    let digits = line.strip_prefix(before)?.strip_suffix(after)?;
    data_encoding::HEXLOWER.decode(digits.as_bytes()).ok()
}

/// The state of the cluster against which a proposal is checked.
pub(super) struct Change {
    /// The present policy, which `enforcer` enforces.
    pub(super) base: Arc<Policy>,
    pub(super) apply: Apply,
    pub(super) members: Vec<MemberAccess>,
    pub(super) enforcer: Enforcer,
    pub(super) now_ms: u64,
}

/// An accepted proposal.
#[derive(Debug)]
pub(super) struct Revision {
    /// The next edition; `None` if it would equal the present one.
    pub(super) bytes: Option<Vec<u8>>,
    pub(super) changes: Vec<String>,
    /// The members whose certificates it revokes.
    pub(super) cut_off: Vec<NodeId>,
}

/// What a proposal changes.
#[derive(Default)]
struct Difference {
    changes: Vec<String>,
    /// The changes that take a revocation back.
    revivals: Vec<String>,
    /// The rights that an earlier edition has withdrawn, and that come back.
    returning_rights: Vec<String>,
    /// The revoked certificates that the lists lack, and that `--allow-revival` would make valid.
    unlisted: Option<String>,
}

impl Difference {
    fn revive(&mut self, line: String) {
        self.changes.push(line.clone());
        self.revivals.push(line);
    }
}

impl Change {
    /// Returns the next edition, or why the proposal is refused.
    pub(super) fn revise(&self, proposal: &[u8]) -> Result<Revision, String> {
        self.check_members()?;
        let proposal: Proposal = codec::decode(proposal).map_err(|error| error.to_string())?;
        let (former, next) =
            (self.enforcer.access().stated_permissions(), parse(&proposal.permissions)?);
        let mut difference = Difference::default();
        let removed_identities = self.compare_identities(&former, &next, &mut difference);
        let mut withdrawn = self.compare_tokens(&former, &next, &mut difference);
        // After a loss, only the lines remember. A file that has the line itself has granted the right anew.
        let (known_before, known) = (&former.revoked().rights, &next.revoked().rights);
        withdrawn.extend(known_before.difference(known));
        difference.returning_rights = rights::compare(&former, &next, &mut withdrawn);
        withdrawn.extend(known);
        let policy = Policy {
            edition: self.base.edition + 1,
            upload: self.apply.upload,
            author: self.apply.author.name.clone(),
            applied_ms: self.now_ms,
            removed_identities,
            withdrawn: withdrawn.into_iter().collect(),
            revoked: self.compare_certificates(&proposal.revocation_lists, &mut difference)?,
            permissions: proposal.permissions,
        };
        compare_nodes(&former, &next, &mut difference);
        let is_same =
            policy.permissions == self.base.permissions && policy.revoked == self.base.revoked;
        if is_same {
            return Ok(Revision { bytes: None, changes: difference.changes, cut_off: Vec::new() });
        }
        self.check_basis(&difference)?;
        let revocations = Revocations::import(&policy.revoked).with_nodes(next.nodes_since());
        self.check_author(&next, &revocations)?;
        let is_revoked = |member: &&MemberAccess| {
            member.access().is_some_and(|node| Presented::of(&node.chain).is_among(&revocations))
        };
        let cut_off: Vec<_> = self.members.iter().filter(is_revoked).map(|it| it.node).collect();
        difference.changes.extend(cut_off.iter().map(|node| format!("- node {node} is cut off")));
        let bytes = policy.encode();
        if bytes.len() > POLICY_LEN_MAX {
            return Err(too_large());
        }
        Ok(Revision { bytes: Some(bytes), changes: shortened(difference.changes), cut_off })
    }

    /// Every member must be able to enforce a policy.
    fn check_members(&self) -> Result<(), String> {
        let is_open = |member: &&MemberAccess| member.access().is_some_and(|it| !it.is_restricted);
        match self.members.iter().find(is_open).filter(|_| self.base.edition == 0) {
            Some(MemberAccess { node, .. }) => Err(format!(
                "node {node} has no permissions file; configure one on every node first"
            )),
            None => Ok(()),
        }
    }

    /// A proposal from old files must not undo what has happened since.
    fn check_basis(&self, difference: &Difference) -> Result<(), String> {
        let Policy { edition, author, .. } = &*self.base;
        if let Some(replaces) = self.apply.replaces.filter(|replaces| replaces != edition) {
            let has = match edition {
                0 => "the cluster has no policy".to_owned(),
                _ => format!("the cluster has edition {edition}, applied by {author}"),
            };
            let based =
                if replaces == 0 { "no edition".to_owned() } else { format!("edition {replaces}") };
            return Err(format!(
                "these files are based on {based}, but {has}; start from `leasehold policy show \
                 --permissions`, or add --replace {edition} to make these changes: {}",
                listed(&difference.changes)
            ));
        }
        if !difference.revivals.is_empty() && !self.apply.allows_revival {
            let also = difference.unlisted.as_ref().map(|it| format!(", which also revives {it}"));
            return Err(format!(
                "revoked credentials would work again ({}); use the newest files, or add \
                 --allow-revival{}",
                listed(&difference.revivals),
                also.unwrap_or_default()
            ));
        }
        // Whoever names the present edition knows of all withdrawals so far.
        let is_deliberate = self.apply.replaces.is_some() || self.apply.allows_revival;
        if !difference.returning_rights.is_empty() && !is_deliberate {
            return Err(format!(
                "withdrawn rights would come back ({}); start from `leasehold policy show \
                 --permissions`, or add --replace {edition} to grant them again",
                listed(&difference.returning_rights)
            ));
        }
        Ok(())
    }

    fn check_author(&self, next: &Permissions, revocations: &Revocations) -> Result<(), String> {
        let author = &self.apply.author;
        if author.is_rescuer {
            let has_admin = next.identities().any(|identity| identity.admin);
            return if has_admin { Ok(()) } else { Err("no identity has admin = true".to_owned()) };
        }
        let by_name = || Credential::Name(author.name.as_str().into());
        let certificate = (!author.chain.is_empty()).then(|| Presented::of(&author.chain));
        let is_valid = |identity: &Identity| {
            certificate
                .as_ref()
                .is_none_or(|it| !it.is_among(revocations) && it.not_before >= since(identity))
        };
        let why = match next.identity(&author.token_sha256.map_or_else(by_name, Credential::Token))
        {
            Some(identity) if !identity.admin => "lose the admin right",
            Some(identity) if is_valid(identity) => return Ok(()),
            _ => "lose the credential that applies it",
        };
        Err(format!(
            "{} would {why}; apply it with the credential of an administrator who remains",
            author.name
        ))
    }

    /// Returns the identities that are gone.
    fn compare_identities(
        &self,
        former: &Permissions,
        next: &Permissions,
        difference: &mut Difference,
    ) -> Vec<(String, i64)> {
        let mut removed: BTreeMap<_, _> = self.base.removed_identities.iter().cloned().collect();
        for gone in former.identities().filter(|it| next.named(&it.name).is_none()) {
            difference.changes.push(format!("- {}: the identity is removed", gone.name));
            removed.insert(gone.name.to_string(), since(gone) + 1);
        }
        // A file also has the times of identities that were removed before it.
        let cut_offs = former.revoked().since.iter().chain(&next.revoked().since);
        for (name, time) in cut_offs.filter(|(name, _)| !name.starts_with(access::NODE_PREFIX)) {
            if former.named(name).is_none() || next.named(name).is_none() {
                let earliest = removed.entry(name.clone()).or_insert(*time);
                *earliest = (*earliest).max(*time);
            }
        }
        for identity in next.identities() {
            let (name, before) = (&identity.name, former.named(&identity.name));
            match before {
                None => difference.changes.push(format!("+ {name}: {identity}")),
                Some(before) if before != identity => {
                    difference.changes.push(format!("~ {name}: {identity} (before: {before})"));
                }
                Some(_) => {}
            }
            let earliest = removed.remove(&**name).or(before.map(since)).unwrap_or(i64::MIN);
            if since(identity) < earliest {
                let line = format!(
                    "+ {name}: earlier certificates, for lack of a later certificates-since"
                );
                difference.revive(line);
            } else if before.is_some() && since(identity) > earliest {
                difference.changes.push(format!("- {name}: all earlier certificates are revoked"));
            }
        }
        removed.into_iter().collect()
    }

    /// Returns what was withdrawn so far, and the access tokens that are withdrawn now.
    fn compare_tokens(
        &self,
        former: &Permissions,
        next: &Permissions,
        difference: &mut Difference,
    ) -> BTreeSet<[u8; 32]> {
        let describe = |hash: [u8; 32], identity: &Identity| {
            let digits = Credential::Token(hash).token_digits().unwrap_or_default();
            format!("{}: access token {digits}", identity.name)
        };
        let has = |permissions: &Permissions, hash, identity: &Identity| {
            permissions
                .identity(&Credential::Token(hash))
                .is_some_and(|it| it.name == identity.name)
        };
        let mut withdrawn: BTreeSet<_> = self.base.withdrawn.iter().copied().collect();
        withdrawn.extend(former.revoked().tokens.iter().chain(&next.revoked().tokens));
        for (hash, identity) in next.tokens().filter(|(hash, it)| !has(former, *hash, it)) {
            let line = format!("+ {}", describe(hash, identity));
            if withdrawn.remove(&hash) {
                difference.revive(line);
            } else {
                difference.changes.push(line);
            }
        }
        for (hash, identity) in former.tokens().filter(|(hash, it)| !has(next, *hash, it)) {
            difference.changes.push(format!("- {} is withdrawn", describe(hash, identity)));
            withdrawn.extend(next.identity(&Credential::Token(hash)).is_none().then_some(hash));
        }
        withdrawn
    }

    /// Returns the certificates that are revoked. Those that the lists lack stay so, because the lists
    /// may be old, partial or of a new CA.
    fn compare_certificates(
        &self,
        lists: &[Vec<u8>],
        difference: &mut Difference,
    ) -> Result<Vec<RevokedBy>, String> {
        let tls = self.enforcer.tls();
        let former = match self.base.edition {
            0 => tls.map_or_default(Tls::revoked_by_files),
            _ => self.base.revoked.clone(),
        };
        if lists.is_empty() {
            return Ok(former);
        }
        let listed = tls.ok_or("revocation lists need nodes with TLS")?.read_lists(lists)?;
        let (added, lacking) = (missing(&listed, &former), missing(&former, &listed));
        difference.changes.extend(describe(&added).map(|added| format!("- {added}: revoked")));
        if self.apply.allows_revival {
            let (before, after) = REVIVED;
            let revived = lacking.iter().map(|serial| format!("{before}{serial}{after}"));
            difference.changes.extend(revived);
            return Ok(listed);
        }
        difference.unlisted = describe(&lacking);
        let kept = difference.unlisted.iter();
        difference
            .changes
            .extend(kept.map(|it| format!("{UNCHANGED}{it}: not in the list, but still revoked")));
        Ok(Revocations::import(former.iter().chain(&listed)).export())
    }
}

fn compare_nodes(former: &Permissions, next: &Permissions, difference: &mut Difference) {
    let (former, next) = (former.nodes_since(), next.nodes_since());
    for node in former.keys().chain(next.keys()).collect::<BTreeSet<_>>() {
        if next.get(node) < former.get(node) {
            let lack =
                format!("for lack of the line {}{}{node}", access::SINCE_LINE, access::NODE_PREFIX);
            difference.revive(format!("+ node {node}: earlier certificates, {lack}"));
        } else if next.get(node) > former.get(node) {
            difference.changes.push(format!("- node {node}: all earlier certificates are revoked"));
        }
    }
}

fn parse(permissions: &str) -> Result<Permissions, String> {
    if permissions.len() > PERMISSIONS_LEN_MAX {
        let mib = PERMISSIONS_LEN_MAX >> 20;
        return Err(format!("the permissions are larger than the limit of {mib} MiB"));
    }
    if permissions.contains("PRIVATE KEY-----") {
        return Err(
            "the permissions contain a private key, which must not enter the log".to_owned()
        );
    }
    access::parse(permissions)
        .map_err(|problems| format!("the permissions: {}", problems.join("; ")))
}

/// Returns the time before which an identity's certificates are refused.
fn since(identity: &Identity) -> i64 {
    identity.certificates_since.unwrap_or(i64::MIN)
}

/// Returns the serial numbers that are among `these`, but not among `others`.
fn missing(these: &[RevokedBy], others: &[RevokedBy]) -> Vec<String> {
    let missing = these.iter().flat_map(|ca| {
        let other = others.iter().find(|other| other.authority == ca.authority);
        let known = other.map_or(&[][..], |other| &other.serials);
        ca.serials.iter().filter(move |serial| known.binary_search(serial).is_err())
    });
    missing.map(|serial| data_encoding::HEXLOWER.encode(serial)).collect()
}

fn describe(serials: &[String]) -> Option<String> {
    match serials.len() {
        0 => None,
        1..=NAMED_MAX => Some(format!("certificate {}", serials.join(", "))),
        count => Some(format!("{count} certificates")),
    }
}

/// Joins the changes for a refusal, and says how to see those that do not fit.
fn listed(changes: &[String]) -> String {
    let all = changes.join("; ");
    if all.len() <= LISTED_LEN_MAX {
        return if all.is_empty() { "only to comments and layout".to_owned() } else { all };
    }
    let first = &all[..all.floor_char_boundary(LISTED_LEN_MAX)];
    format!("{first}…; the flag together with --dry-run lists all {}", changes.len())
}

fn shortened(mut lines: Vec<String>) -> Vec<String> {
    if let Some(more @ 1..) = lines.len().checked_sub(CHANGES_MAX) {
        lines.truncate(CHANGES_MAX);
        lines.push(format!("and {more} more"));
    }
    lines
}

pub(super) fn too_large() -> String {
    format!(
        "the policy is larger than the limit of {} MiB; to forget expired certificates, apply a list \
         without them with --allow-revival",
        POLICY_LEN_MAX >> 20
    )
}
