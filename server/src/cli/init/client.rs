//! The directories of a cluster's clients, and their sections in the nodes' permissions.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::directory::{Directory, entries};
use super::{CA, CLIENTS, CLUSTER_ENV, at, edit};
use crate::cli::{cert, hex};
use crate::config::HostPort;

/// The key of an identity's access tokens in the permissions.
pub(super) const TOKEN_HASHES: &str = "token-sha256";
/// The rights with which the operator begins.
pub(super) const OPERATOR_RIGHTS: &str = "lock = [\"*\"]\nforce = [\"*\"]\nadmin = true\n";
/// All that is written into a client's directory.
pub(super) const FILES: [&str; 5] = ["env", "ca.pem", "client.pem", "client-key.pem", "token"];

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

impl Credential {
    pub(super) fn new(is_token: bool) -> Self {
        if is_token { Self::Token } else { Self::Certificate }
    }

    /// Whether the `env` in a client's directory uses this kind of credential.
    pub(super) fn is_used_in(self, own: &Path) -> bool {
        read_text(&own.join("env")).is_ok_and(|env| env.lines().any(|line| self.is_set_by(line)))
    }

    fn is_set_by(self, line: &str) -> bool {
        let variable = line.trim_start().split('=').next();
        self.exports().iter().any(|export| export.split('=').next() == variable)
    }

    /// Returns the lines of `env` that name the credential's files.
    fn exports(self) -> &'static [&'static str] {
        match self {
            Self::Certificate => &[
                r#"export LEASEHOLD_CERT="$leasehold_dir/client.pem""#,
                r#"export LEASEHOLD_CERT_KEY="$leasehold_dir/client-key.pem""#,
            ],
            Self::Token => &[r#"export LEASEHOLD_ACCESS_TOKEN_FILE="$leasehold_dir/token""#],
        }
    }
}

/// Writes a client's directory. Returns the beginning of its section in the permissions.
pub(super) fn create(
    dir: &mut Directory,
    name: &str,
    credential: Credential,
) -> Result<String, String> {
    let mut section =
        format!("[{}]\n", if name.contains('.') { format!("\"{name}\"") } else { name.into() });
    if let Some(hash) = issue(dir, name, credential)? {
        let _ = writeln!(section, "{TOKEN_HASHES} = \"{hash}\"");
    }
    Ok(section)
}

/// Gives a client a new credential, which its `env` then uses. Returns an access token's hash.
pub(super) fn issue(
    dir: &mut Directory,
    name: &str,
    credential: Credential,
) -> Result<Option<String>, String> {
    let (own, ca) = (dir.join(CLIENTS).join(name), dir.join(CA));
    if own.join("env").exists() {
        dir.edit(&own.join("env"), |env| with_credential(env, credential))?;
    } else {
        let (common, exports) =
            (read_text(&dir.join(CLUSTER_ENV))?, credential.exports().join("\n"));
        let env = format!(
            "{common}\n{OWN_DIR}export LEASEHOLD_CA=\"$leasehold_dir/ca.pem\"\n{exports}\n\
             unset leasehold_dir\n"
        );
        dir.put(own.join("env"), script(&env), 0o644);
    }
    if !own.join("ca.pem").exists() {
        dir.put(own.join("ca.pem"), read_text(&ca.join("ca.pem"))?, 0o644);
    }
    match credential {
        Credential::Certificate => {
            cert::adopt(&ca, &own.join("client.pem"))?;
            let pair = cert::sign_client(&ca, name)?;
            dir.record(pair.certificate.clone());
            dir.put(own.join("client.pem"), pair.certificate, 0o644);
            dir.put(own.join("client-key.pem"), pair.key, 0o600);
            Ok(None)
        }
        Credential::Token => {
            let token = cert::random_secret();
            let hash = hash(&token);
            dir.put(own.join("token"), token, 0o600);
            Ok(Some(hash))
        }
    }
}

/// Returns the hash of the access token in a client's directory.
pub(super) fn token_hash(own: &Path) -> Option<String> {
    fs::read_to_string(own.join("token")).ok().map(|token| hash(&token))
}

fn hash(token: &str) -> String {
    hex(&Sha256::digest(token.trim_end()))
}

/// Returns an `env` that names this kind of credential only, because nodes refuse clients with both.
fn with_credential(env: &str, credential: Credential) -> Result<String, String> {
    let other = Credential::new(matches!(credential, Credential::Certificate));
    let mut lines: Vec<_> = env.split_inclusive('\n').collect();
    let exports = credential.exports().join(" #\n") + " #\n";
    if !lines.iter().any(|line| credential.is_set_by(line)) {
        let at = lines.iter().position(|line| other.is_set_by(line));
        lines.insert(at.ok_or("it exports no credential; delete it to get a new one")?, &exports);
    }
    Ok(lines.into_iter().filter(|line| !other.is_set_by(line)).collect())
}

/// Removes and adds an address in `cluster.env` and in every client's `env`.
pub(super) fn change_endpoints(
    dir: &mut Directory,
    old: Option<&HostPort>,
    new: Option<&HostPort>,
) -> Result<(), String> {
    let (old, new) = (old.map(ToString::to_string), new.map(ToString::to_string));
    let change = |line: &str| {
        let (before, value) = line.split_once("LEASEHOLD_ENDPOINTS=")?;
        let (list, after) = match value.chars().next()? {
            quote @ ('\'' | '"') => value[1..].split_once(quote)?,
            _ => value.split_at(value.find(char::is_whitespace).unwrap_or(value.len())),
        };
        // A comment, or a value that the shell computes.
        if before.contains('#') || list.contains(['$', '`']) {
            return None;
        }
        let (list, options) = list.split_at(list.find('?').unwrap_or(list.len()));
        let mut items = leasehold_input::address::items(list);
        items.retain(|item| ![old.as_deref(), new.as_deref(), Some("")].contains(&Some(*item)));
        items.extend(new.as_deref());
        Some(format!("{before}LEASEHOLD_ENDPOINTS='{}{options}'{after}", items.join(",")))
    };
    let clients = entries(&dir.join(CLIENTS)).into_iter().map(|own| own.join("env"));
    for file in clients.chain([dir.join(CLUSTER_ENV)]).filter(|file| file.exists()) {
        dir.edit(&file, |text| {
            let lines = text.split_inclusive('\n');
            Ok(lines.map(|line| change(line).unwrap_or_else(|| line.to_owned())).collect())
        })?;
    }
    Ok(())
}

/// Reads a file that an editor may have saved in UTF-16, with a byte order mark or other line ends.
pub(super) fn read_text(path: &Path) -> Result<String, String> {
    let bytes = fs::read(path).map_err(at(path))?;
    Ok(edit::line_feeds(&leasehold_input::text::decode(&bytes)).replace('\u{feff}', ""))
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
    dir: &mut Directory,
    name: &str,
    credential: Credential,
) -> Result<String, String> {
    Ok(format!("\n{}{}", create(dir, name, credential)?, tenant_rights(name)))
}

/// Returns the rights with which a tenant begins.
pub(super) fn tenant_rights(name: &str) -> String {
    format!("lock = [\"{name}/*\"]\n")
}
