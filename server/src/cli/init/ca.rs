//! `leaseholdd ca`: replaces the CA in three steps, so that every certificate in use is trusted at all
//! times. The operator hands out the files after each step.
//!
//! ```text
//! DIR/ca/next/         the new CA, between `add` and `switch`
//! DIR/ca/previous.pem  the old CA's certificate, between `switch` and `finish`
//! ```

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use clap::Parser;

use super::call::Call;
use super::client::Credential;
use super::directory::{Directory, entries};
use super::kubernetes::Namespace;
use super::node::Node;
use super::{CA, CLIENTS, Place, policy, revocations, revoke, set_mode};
use crate::access::Permissions;
use crate::cli::cert::{self, CRL, Certificate, LEDGER, Ledger, Revoked};

const NEXT: &str = "next";
const PREVIOUS: &str = "previous.pem";
/// The file with the trusted CAs. In `DIR/ca`, the first of them signs.
const TRUSTED: &str = "ca.pem";

/// Replace the CA in the files written by `init`, in three steps
#[derive(Debug, Parser)]
#[command(name = "ca")]
pub enum Ca {
    /// Step 1: create a new CA, which nodes and clients trust beside the old one
    Add {
        /// The type of the new CA's keys.
        #[arg(long, value_name = "TYPE", value_enum, ignore_case = true, help = cert::key::HELP)]
        key_type: Option<cert::KeyType>,
        /// The directory.
        #[command(flatten)]
        place: Place,
    },
    /// Step 2: issue certificates of the new CA to the nodes, clients and gateways
    Switch(Place),
    /// Step 3: stop trusting the old CA
    Finish(Place),
}

impl Ca {
    /// Changes the files, and returns what to print.
    pub fn run(&self) -> Result<String, String> {
        let (Self::Add { place, .. } | Self::Switch(place) | Self::Finish(place)) = self;
        let mut dir = Directory::open(&place.dir)?;
        let due = due_step(&dir);
        let (notes, then) = match (self, due) {
            (Self::Add { key_type, .. }, "add") => (add(&mut dir, *key_type)?, Some("switch")),
            (Self::Switch(_), "switch") => (switch(&mut dir)?, Some("finish")),
            (Self::Finish(_), "finish") => (finish(&mut dir)?, None),
            _ => return Err(format!("the next step is {}", dir.command(&format!("ca {due}")))),
        };
        let mut text = notes + &dir.reload_step();
        if Namespace::of(&dir).is_none() {
            let clients = dir.join(CLIENTS);
            let _ =
                writeln!(text, "give each client and gateway its files from {}", clients.display());
        }
        if let Some(step) = then {
            let next = dir.command(&format!("ca {step}"));
            let _ = writeln!(text, "when all of them have their files, run {next}");
        }
        let keys = dir.copies("node-key.pem").into_iter().filter(|key| dir.is_changed(key));
        let keys: Vec<_> = keys.collect();
        dir.commit()?;
        keys.iter().try_for_each(|key| set_mode(key, cert::NODE_KEY_MODE))?;
        Ok(text)
    }
}

fn due_step(dir: &Directory) -> &'static str {
    let ca = dir.join(CA);
    let next = Certificate::read(&ca.join(NEXT).join(TRUSTED)).ok().flatten();
    let trusted = Certificate::read_all(&ca.join(TRUSTED)).unwrap_or_default();
    if next.is_some_and(|next| trusted.contains(&next)) {
        "switch"
    } else if ca.join(PREVIOUS).exists() {
        "finish"
    } else {
        "add"
    }
}

/// Returns every file of the directory that says which CAs are trusted.
fn trust_files(dir: &Directory) -> Vec<PathBuf> {
    let places = [vec![dir.join(CA)], dir.nodes(), entries(&dir.join(CLIENTS))].concat();
    places.iter().map(|place| place.join(TRUSTED)).filter(|file| file.exists()).collect()
}

fn add(dir: &mut Directory, key_type: Option<cert::KeyType>) -> Result<String, String> {
    let next = dir.join(CA).join(NEXT);
    // An earlier attempt may have failed after this.
    if !next.join(TRUSTED).exists() {
        cert::create_ca(&next, key_type)?;
    }
    let (certificate, list) = (dir.read(&next.join(TRUSTED))?, dir.read(&next.join(CRL))?);
    for file in trust_files(dir) {
        dir.edit(&file, |old| Ok(format!("{}\n{certificate}", old.trim_end())))?;
    }
    for file in dir.copies(CRL) {
        dir.edit(&file, |old| Ok(format!("{}\n{list}", old.trim_end())))?;
    }
    Ok(String::new())
}

fn switch(dir: &mut Directory) -> Result<String, String> {
    let permissions = with_later_revocations(dir)?;
    let ca = dir.join(CA);
    let next = ca.join(NEXT);
    let (old, new) = (Ledger::read(&ca)?, Ledger::read(&next)?);
    let notes = reissue(dir, &next, &revoke::on_record(dir, &old)?, &permissions)?;

    let others = new.ca.remove_from(&dir.read(&ca.join(TRUSTED))?);
    dir.put(ca.join(TRUSTED), new.ca.pem() + &others, 0o644);
    if old.ca != new.ca {
        dir.put(ca.join(PREVIOUS), old.ca.pem(), 0o644);
    }
    for (name, mode) in [("ca-key.pem", 0o600), (CRL, 0o644), (LEDGER, 0o644)] {
        let text = dir.read(&next.join(name))?;
        dir.put(ca.join(name), text, mode);
    }
    for path in entries(&next).into_iter().chain([next]) {
        dir.delete(path);
    }
    Ok(notes)
}

/// Returns the directory's permissions with the policy's revocations, and adds the policy's revoked
/// certificates to the lists. An older copy would otherwise give them successors.
fn with_later_revocations(dir: &mut Directory) -> Result<Permissions, String> {
    let (own, call) = (revocations::parse(&policy::common_permissions(dir)?)?, Call::default());
    // The CA must be replaceable while the cluster is down, as when its certificates have expired.
    let Some(policy) = call.fetch(dir).ok().filter(|policy| policy.edition > 0) else {
        return Ok(own);
    };
    revoke::follow(dir, &call, &policy)?;
    Ok(own.revoking(revocations::parse(&policy.permissions)?.revoked()))
}

/// Replaces the certificates in use by those of the CA in `next`, unless they are revoked. Returns what
/// to print.
fn reissue(
    dir: &mut Directory,
    next: &Path,
    revoked: &Revoked,
    permissions: &Permissions,
) -> Result<String, String> {
    let mut notes = String::new();
    let mut is_valid = |file: &Path, since: Option<i64>| -> Result<bool, String> {
        let Some(present) = Certificate::read(file)? else { return Ok(false) };
        let is_revoked = revoked.contains(&present) || Some(present.start().timestamp()) < since;
        if is_revoked {
            let _ = writeln!(notes, "{} is revoked, so it is not replaced", file.display());
        }
        Ok(!is_revoked)
    };
    let mut pairs = Vec::new();
    for node in Node::all(dir)? {
        let since = node.id.and_then(|id| permissions.nodes_since().get(&id).copied());
        if is_valid(&node.dir.join("node.pem"), since)? {
            let pair = cert::issue_node(next, node.cluster(), node.id)?;
            pairs.push((node.dir, "node", pair));
        }
    }
    for own in entries(&dir.join(CLIENTS)) {
        let name = own.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let since = permissions.revoked().since.get(&name).copied();
        if Credential::Certificate.is_used_in(&own) && is_valid(&own.join("client.pem"), since)? {
            let pair = cert::sign_client(next, &name)?;
            cert::record(next, &pair.certificate)?;
            pairs.push((own, "client", pair));
        }
    }
    let gateway = dir.join(cert::GATEWAY);
    if let Some(present) = Certificate::read(&gateway.join("gateway.pem"))? {
        let _ = writeln!(notes, "give the gateways the files of {}", gateway.display());
        pairs.push((gateway, cert::GATEWAY, cert::issue_gateway(next, &present.hosts())?));
    }
    for (own, name, pair) in pairs {
        dir.put(own.join(format!("{name}.pem")), pair.certificate, 0o644);
        dir.put(own.join(format!("{name}-key.pem")), pair.key, 0o600);
    }
    Ok(notes)
}

fn finish(dir: &mut Directory) -> Result<String, String> {
    let previous = dir.join(CA).join(PREVIOUS);
    let old =
        Ledger { ca: Certificate::read_all(&previous)?.swap_remove(0), certificates: Vec::new() };
    for node in dir.nodes().into_iter().filter(|node| node.join(CRL).exists()) {
        // A node refuses the list of a CA that it does not trust.
        let other_lists = Revoked::new(&old).merge(&node)?;
        dir.put(node.join(CRL), other_lists, 0o640);
    }
    for file in trust_files(dir) {
        dir.edit(&file, |text| Ok(old.ca.remove_from(text)))?;
    }
    dir.delete(previous);
    Ok(String::new())
}
