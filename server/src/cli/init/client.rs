//! The directories of a cluster's clients, and their sections in the nodes' permissions.

use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use super::{CA, CLIENTS, CLUSTER_ENV, NODES, PERMISSIONS, at};
use crate::access;
use crate::cli::{cert, hex};

/// Finds the directory of the file that is sourced, so that it can be moved. A shell that does not
/// tell the file's path uses the working directory.
const OWN_DIR: &str = r#"leasehold_dir=$(CDPATH= cd -- "$(dirname -- "${BASH_SOURCE:-${ZSH_VERSION:+$0}}")" >/dev/null && pwd)
unset LEASEHOLD_CERT LEASEHOLD_CERT_KEY LEASEHOLD_ACCESS_TOKEN_FILE LEASEHOLD_SECRET_FILE
"#;

/// How a client shows who it is.
#[derive(Clone, Copy)]
pub(super) enum Credential {
    Certificate,
    Token,
}

/// Writes a client's directory. Returns the beginning of its section in the permissions.
pub(super) fn create(dir: &Path, name: &str, credential: Credential) -> Result<String, String> {
    let (own, ca, common) = (dir.join(CLIENTS).join(name), dir.join(CA), dir.join(CLUSTER_ENV));
    if own.exists() {
        return Err(format!("{} exists; choose another name, or remove it", own.display()));
    }
    let mut env = read_text(&common)? + "\n" + OWN_DIR;
    let authority = fs::read_to_string(ca.join("ca.pem")).map_err(at(&ca.join("ca.pem")))?;
    let mut section =
        format!("[{}]\n", if name.contains('.') { format!("\"{name}\"") } else { name.into() });
    let files: &[(&str, &str)] = match credential {
        Credential::Certificate => {
            cert::issue_client(&ca, &own, "client", name)?;
            &[("CA", "ca.pem"), ("CERT", "client.pem"), ("CERT_KEY", "client-key.pem")]
        }
        Credential::Token => {
            let token = cert::random_secret();
            cert::write_new(&own.join("token"), &token, 0o600)?;
            let _ =
                writeln!(section, "token-sha256 = \"{}\"", hex(&Sha256::digest(token.trim_end())));
            &[("CA", "ca.pem"), ("ACCESS_TOKEN_FILE", "token")]
        }
    };
    for (variable, file) in files {
        let _ = writeln!(env, "export LEASEHOLD_{variable}=\"$leasehold_dir/{file}\"");
    }
    cert::write_new(&own.join("ca.pem"), &authority, 0o644)?;
    cert::write_new(&own.join("env"), &script(&(env + "unset leasehold_dir\n")), 0o644)?;
    Ok(section)
}

/// Reads a file that an editor may have saved in UTF-16, or with a byte order mark.
fn read_text(path: &Path) -> Result<String, String> {
    let bytes = fs::read(path).map_err(at(path))?;
    let text = leasehold_input::text::to_utf8(&bytes);
    let text = text.map_err(|why| format!("{}: {why}", path.display()))?;
    Ok(String::from_utf8_lossy(&text).replace('\u{feff}', ""))
}

/// Makes a script of these lines that also works after it was saved with CRLF.
fn script(lines: &str) -> String {
    let mut script = "# Source this in a shell. Each final # hides a CRLF line end.\n".to_owned();
    for line in lines.lines().filter(|line| !line.is_empty()) {
        let export = if line.starts_with("LEASEHOLD_") { "export " } else { "" };
        let comment = if line.ends_with('\\') { "" } else { " #" };
        let _ = writeln!(script, "{export}{line}{comment}");
    }
    script
}

/// Writes a tenant's directory. Returns its section.
pub(super) fn create_tenant(
    dir: &Path,
    name: &str,
    credential: Credential,
) -> Result<String, String> {
    Ok(format!("\n{}lock = [\"{name}/*\"]\n", create(dir, name, credential)?))
}

/// Adds a tenant to an existing directory. Returns what to print.
pub(super) fn add_tenant(dir: &Path, name: &str, credential: Credential) -> Result<String, String> {
    let files = permission_files(dir)?;
    let mut appenders = Vec::new();
    for file in &files {
        let is_taken =
            access::read(file)?.identity(&access::Credential::Name(name.into())).is_some();
        if is_taken {
            return Err(format!("{} has a section [{name}] already", file.display()));
        }
        // Nodes also read UTF-16, which the new lines would damage.
        if !fs::read_to_string(file).is_ok_and(|text| !text.contains('\0')) {
            return Err(format!("{}: save it as UTF-8 first", file.display()));
        }
        appenders.push(OpenOptions::new().append(true).open(file).map_err(at(file))?);
    }
    let section = create_tenant(dir, name, credential)?;
    let env = dir.join(CLIENTS).join(name).join("env");
    let mut text = format!("source {} to lock {name}/*\n", env.display());
    text += "give each node its file, and reload it (`systemctl reload leaseholdd`, or SIGHUP):\n";
    for (file, mut appender) in files.iter().zip(appenders) {
        appender.write_all(section.as_bytes()).map_err(at(file))?;
        let _ = writeln!(text, "  {}", file.display());
    }
    Ok(text)
}

fn permission_files(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let nodes = fs::read_dir(dir.join(NODES)).into_iter().flatten().flatten();
    let files = nodes.map(|node| node.path().join(PERMISSIONS)).filter(|file| file.exists());
    // They may have been replaced by links to one file.
    let mut files: Vec<_> = files.collect();
    files.sort();
    let mut seen = std::collections::BTreeSet::new();
    files.retain(|file| seen.insert(fs::canonicalize(file).ok()));
    if files.is_empty() {
        let dir = dir.display();
        return Err(format!(
            "{dir} has no {NODES}/*/{PERMISSIONS}; give the --dir that `init` wrote"
        ));
    }
    Ok(files)
}
