//! Revokes certificates in the lists of the CA and of the nodes' directories.

use std::fmt::Write as _;
use std::path::Path;

use super::call::{COMPARE, Call, Policy};
use super::client::Credential;
use super::delivery::retrying;
use super::directory::{self, Directory};
use super::node::Node;
use super::{Applying, CA, CLIENTS, CONFIG, edit, policy};
use crate::cli::Failure;
use crate::cli::cert::{self, CRL, Certificate, Ledger, Revoked};
use crate::policy::revived_serial;

/// Whether the directory has a revocation list. If not, its nodes may be too old to read one.
pub(super) fn has_list(dir: &Directory) -> bool {
    !dir.copies(CRL).is_empty()
}

/// `leaseholdd cert revoke`. `root` is the directory of `init`, or that of a CA.
pub(in crate::cli) fn named(
    root: &Path,
    file_or_serial: &Path,
    applying: &Applying,
) -> Result<String, Failure> {
    retrying(|| revoke_one(root, file_or_serial, applying))
}

fn revoke_one(root: &Path, file_or_serial: &Path, applying: &Applying) -> Result<String, Failure> {
    let is_of_init = |root: &Path| !directory::nodes(root).is_empty();
    let full = root.canonicalize().unwrap_or_default();
    let root = full.parent().filter(|up| full.ends_with(CA) && is_of_init(up)).unwrap_or(root);
    let ca = if is_of_init(root) { root.join(CA) } else { root.to_owned() };
    let (mut dir, ledger) = (Directory::lock(root)?, Ledger::read(&ca)?);
    let name = file_or_serial.display().to_string();
    let serial = name.replace(':', "").to_lowercase();
    let has_serial =
        |it: &&Certificate| it.serial().trim_start_matches('0') == serial.trim_start_matches('0');
    let certificate = Certificate::read(file_or_serial)?
        .or_else(|| ledger.certificates.iter().find(has_serial).cloned())
        .ok_or_else(|| format!("{name} is neither a file nor a serial number in the ledger"))?;
    if !ledger.has_issued(&certificate) {
        return Err(format!("{name} was not issued by the CA in {}", ca.display()).into());
    }
    let (list, advice) = (ca.join(CRL), advice(&dir, &certificate));
    let list = list.display();
    if certificate.is_of_gateway() && !applying.no_apply {
        return Err(format!("{advice}add --no-apply to list it all the same").into());
    }
    if is_of_init(root) {
        let mut delivery = applying.open_to_revoke(&mut dir)?;
        let text = delivery.revoke(&mut dir, &[certificate])?;
        return delivery.finish(&mut dir, &text, &advice);
    }
    if !applying.no_apply {
        return Err(format!(
            "applying a revocation needs the directory that `init` wrote; add --no-apply, and give \
             {list} to `leasehold policy apply --crl`"
        )
        .into());
    }
    let text = publish(&mut dir, &ca, &[certificate])?;
    dir.commit()?;
    Ok(format!(
        "{text}give {list} to `leasehold policy apply --crl`, or to each node as its tls-crl, and \
         reload it\n{advice}"
    ))
}

/// Returns what else to do when this certificate is revoked.
fn advice(dir: &Directory, certificate: &Certificate) -> String {
    if certificate.is_of_gateway() {
        return format!(
            "this is a gateway's certificate, and its callers do not read the list: they \
             accept it until {}, unless you replace the CA (docs/operate/certificates.md#replace-the-ca)\n",
            certificate.end().to_datetime().date()
        );
    }
    let mut text = String::new();
    for own in directory::entries(&dir.join(CLIENTS)) {
        let present = Certificate::read(&own.join("client.pem")).ok().flatten();
        if present.as_ref() == Some(certificate) && Credential::Certificate.is_used_in(&own) {
            let name = own.file_name().unwrap_or_default().display();
            let (own, renew) = (own.display(), dir.command(&format!("tenant renew {name}")));
            let _ = writeln!(text, "{own} has this certificate; {renew} issues a new one");
        }
    }
    text
}

/// Returns what the directory's CA has revoked, according to any copy of its list.
pub(super) fn on_record(dir: &Directory, ledger: &Ledger) -> Result<Revoked, String> {
    let mut revoked = Revoked::new(ledger);
    for place in dir.nodes().into_iter().chain([dir.join(CA)]) {
        revoked.merge(&place)?;
    }
    for serial in &dir.revoked_elsewhere {
        revoked.add_serial(serial.clone());
    }
    Ok(revoked)
}

/// Adds the certificates that the policy revokes to the directory's lists, which must bring them back
/// after a loss.
pub(super) fn follow(dir: &mut Directory, call: &Call, policy: &Policy) -> Result<(), String> {
    let ca = dir.join(CA);
    // A copy without the CA's key cannot sign a list.
    if policy.revoked_certificates == 0 || !ca.join("ca-key.pem").exists() {
        return Ok(());
    }
    // The cluster names its revoked certificates only as those that a list would revive.
    let ledger = Ledger::read(&ca)?;
    let empty = Revoked::new(&ledger).sign(&ca)?;
    let compared = call.apply(dir, policy.edition, (&policy.permissions, Some(&empty)), &COMPARE);
    let changes = compared.map_err(|error| error.why)?.changes;
    let known = on_record(dir, &ledger)?;
    let serials = changes.iter().filter_map(|line| revived_serial(line));
    dir.revoked_elsewhere.extend(serials.filter(|serial| !known.has_serial(serial)));
    if dir.revoked_elsewhere.is_empty() { Ok(()) } else { publish(dir, &ca, &[]).map(drop) }
}

/// Returns the step that revokes those of the superseded certificates that are still valid.
pub(super) fn last_step(dir: &Directory, superseded: &[Certificate], when: &str) -> String {
    // A damaged list must not prevent a renewal.
    let revoked = Ledger::read(&dir.join(CA)).and_then(|ledger| on_record(dir, &ledger)).ok();
    let is_revoked = |it: &Certificate| revoked.as_ref().is_some_and(|list| list.contains(it));
    let uses_files = !policy::is_carried(dir) && policy::is_as_init_wrote(dir) == Ok(false);
    let flag = if uses_files { " --no-apply" } else { "" };
    let mut text = String::new();
    for valid in superseded.iter().filter(|it| !is_revoked(it) && it.end() >= cert::now()) {
        let revoke = dir.command(&format!("cert revoke {}{flag}", valid.serial()));
        let _ = writeln!(text, "{when}, revoke the earlier certificate: {revoke}");
    }
    text
}

/// Adds certificates to the list of the CA in `ca` and to the nodes'
/// copies. Returns what to print.
pub(super) fn publish(
    dir: &mut Directory,
    ca: &Path,
    certificates: &[Certificate],
) -> Result<String, String> {
    let (mut revoked, mut text) = (Revoked::new(&Ledger::read(ca)?), String::new());
    // All copies count, so that the loss of one revives no certificate.
    let mut copies = vec![(ca.join(CRL), revoked.merge(ca)?, 0o644)];
    for node in dir.nodes() {
        let others = revoked.merge(&node)?;
        copies.push((node.join(CRL), others, 0o640));
    }
    for serial in &dir.revoked_elsewhere {
        revoked.add_serial(serial.clone());
    }
    for certificate in certificates {
        if revoked.contains(certificate) {
            let _ = writeln!(text, "certificate {} was revoked before", certificate.serial());
        } else {
            revoked.add(certificate);
            let _ = writeln!(text, "revoked certificate {}", certificate.serial());
        }
    }
    let list = revoked.sign(ca)?;
    for (path, others, mode) in copies {
        dir.put(path, format!("{list}{others}"), mode);
    }
    for node in Node::all(dir)? {
        if node.certificate()?.is_some_and(|own| revoked.contains(&own)) {
            let id = node.id.or_else(|| node.peers.keys().next().copied()).unwrap_or(1);
            let (own, renew) = (node.dir.display(), dir.command(&format!("node renew {id}")));
            let _ = writeln!(text, "{own} has a revoked certificate; {renew} issues a new one");
        }
    }
    Ok(text)
}

/// Makes the nodes read a list that has changed, for which `init` before 0.4.0 set no `tls-crl`.
/// Returns what to print.
pub(super) fn enable(dir: &mut Directory) -> Result<String, String> {
    let mut text = String::new();
    if !dir.is_changed(&dir.join(CA).join(CRL)) {
        return Ok(text);
    }
    let nodes = Node::all(dir)?;
    for node in &nodes {
        let config = node.dir.join(CONFIG);
        match node.text("tls-crl") {
            None => {
                let path = node.installed().join(CRL).display().to_string();
                dir.edit(&config, |old| edit::set(old, None, "tls-crl", Some(path.into())))?;
            }
            Some(path) if Path::new(path) != node.installed().join(CRL) => {
                let _ = writeln!(text, "install {CRL} as {path}, as {} says", config.display());
            }
            Some(_) => {}
        }
    }
    Ok(text)
}
