//! Revokes certificates, and gives the new list to every node's directory.

use std::fmt::Write as _;
use std::path::Path;

use super::directory::{self, Directory};
use super::node::Node;
use super::{CA, CONFIG, edit};
use crate::cli::cert::{CRL, Certificate, Ledger, Revoked};

/// Whether the directory has a revocation list. If not, its nodes may be too old to read one.
pub(super) fn has_list(dir: &Directory) -> bool {
    dir.nodes().iter().any(|node| node.join(CRL).exists())
}

/// `leaseholdd cert revoke`. `root` is the directory of `init`, or that of a CA.
pub(in crate::cli) fn named(root: &Path, file_or_serial: &Path) -> Result<String, String> {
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
        return Err(format!("{name} was not issued by the CA in {}", ca.display()));
    }
    let mut text = publish(&mut dir, &ca, &[certificate])? + &dir.reload_step();
    if !is_of_init(root) {
        let list = ca.join(CRL);
        let _ = writeln!(text, "give each node {} as its tls-crl, and reload it", list.display());
    }
    dir.commit().map(|()| text)
}

/// Adds certificates to the list of the CA in `ca`. Returns what to print.
pub(super) fn publish(
    dir: &mut Directory,
    ca: &Path,
    certificates: &[Certificate],
) -> Result<String, String> {
    let (mut revoked, mut text) = (Revoked::new(&Ledger::read(ca)?), String::new());
    // All copies count, so that the loss of one revives no certificate.
    let mut copies = vec![(ca.join(CRL), revoked.merge(ca)?, 0o644)];
    for node in dir.nodes() {
        copies.push((node.join(CRL), revoked.merge(&node)?, 0o640));
    }
    for certificate in certificates {
        if !revoked.contains(certificate) {
            revoked.add(certificate);
            let _ = writeln!(text, "revoked certificate {}", certificate.serial());
        }
    }
    let list = revoked.sign(ca)?;
    for (path, others, mode) in copies {
        dir.put(path, format!("{list}{others}"), mode);
    }
    let nodes = Node::all(dir)?;
    if nodes.iter().any(|node| node.text("tls-crl").is_none()) {
        text += "every node must run 0.3.0 or later: older nodes refuse these files\n";
    }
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
        if node.certificate()?.is_some_and(|own| revoked.contains(&own)) {
            let id = node.id.or_else(|| node.peers.keys().next().copied()).unwrap_or(1);
            let (own, renew) = (node.dir.display(), dir.command(&format!("node renew {id}")));
            let _ = writeln!(text, "{own} has a revoked certificate; {renew} issues a new one");
        }
    }
    Ok(text)
}
