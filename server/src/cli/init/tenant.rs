//! `leaseholdd tenant`: adds and removes tenants, and replaces and revokes their credentials.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::{Args, Parser};
use toml::{Table, Value};

use super::client::{self, Credential, TOKEN_HASHES};
use super::delivery::{Delivery, POLICY, retrying};
use super::directory::{Directory, entries};
use super::{Apply, Applying, CA, CLIENTS, NODES, PERMISSIONS, Place, edit, name, revoke};
use crate::access;
use crate::cli::Failure;
use crate::cli::cert::{self, Certificate, Ledger};

const SINCE: &str = "certificates-since";

/// Manage tenants and their credentials in the files written by `init`
#[derive(Debug, Parser)]
#[command(name = "tenant")]
pub enum Tenant {
    /// Add a tenant that may lock the keys under NAME/
    Add {
        /// The tenant.
        #[command(flatten)]
        tenant: Named,
        /// Give the tenant an access token instead of a certificate
        #[arg(long)]
        token: bool,
        /// How the change reaches the cluster.
        #[command(flatten)]
        applying: Applying,
    },
    /// Make the directory's permissions and revocation list the running cluster's policy
    Apply(Apply),
    /// List the tenants and their credentials
    List(Place),
    /// Issue a new certificate; earlier credentials stay valid
    Renew(Named),
    /// Issue a new access token; earlier ones stay valid until --finish
    Token {
        /// The tenant.
        #[command(flatten)]
        tenant: Named,
        /// Withdraw all access tokens except the newest
        #[arg(long)]
        finish: bool,
        /// How the change reaches the cluster.
        #[command(flatten)]
        applying: Applying,
    },
    /// Revoke all of a tenant's certificates and access tokens, and keep its permissions
    Revoke {
        /// The tenant.
        #[command(flatten)]
        tenant: Named,
        /// How the change reaches the cluster.
        #[command(flatten)]
        applying: Applying,
    },
    /// Revoke a tenant's credentials, and delete its permissions and files
    Remove {
        /// The tenant.
        #[command(flatten)]
        tenant: Named,
        /// How the change reaches the cluster.
        #[command(flatten)]
        applying: Applying,
    },
}

/// A tenant in a directory.
#[derive(Debug, Args)]
pub struct Named {
    /// The tenant's name
    #[arg(value_parser = name)]
    name: String,
    #[command(flatten)]
    place: Place,
}

impl Tenant {
    /// Changes the files, and returns what to print.
    pub fn run(&self) -> Result<String, Failure> {
        retrying(|| match self {
            Self::Add { tenant, token, applying } => {
                tenant.open(|dir| applying.open(dir))?.add(Credential::new(*token))
            }
            Self::Apply(apply) => apply.run(),
            Self::List(place) => Ok(list(&mut Directory::open(&place.dir)?)?),
            Self::Renew(tenant) => {
                Ok(tenant.open(|dir| Ok(Delivery::if_reachable(dir)))?.renew()?)
            }
            Self::Token { tenant, finish: false, applying } => {
                tenant.open(|dir| applying.open(dir))?.add_token()
            }
            Self::Token { tenant, finish: true, applying } => {
                tenant.open(|dir| applying.open_to_revoke(dir))?.finish_token()
            }
            Self::Revoke { tenant, applying } => {
                tenant.open(|dir| applying.open_to_revoke(dir))?.revoke()
            }
            Self::Remove { tenant, applying } => {
                tenant.open(|dir| applying.open_to_revoke(dir))?.remove()
            }
        })
    }
}

impl Named {
    fn open(
        &self,
        find_delivery: impl FnOnce(&mut Directory) -> Result<Delivery, Failure>,
    ) -> Result<Change<'_>, Failure> {
        let mut dir = Directory::open(&self.place.dir)?;
        let mut delivery = find_delivery(&mut dir)?;
        let (own, ca) = (dir.join(CLIENTS).join(&self.name), dir.join(CA));
        let before = permissions(&dir, &mut delivery)?;
        Ok(Change { name: &self.name, own, ca, before, dir, delivery })
    }
}

/// A change of one tenant.
struct Change<'a> {
    dir: Directory,
    delivery: Delivery,
    name: &'a str,
    own: PathBuf,
    ca: PathBuf,
    before: Vec<Version>,
}

/// The permissions in one place.
struct Version {
    /// The file or the policy, for messages.
    place: String,
    text: String,
    table: Table,
}

impl Change<'_> {
    fn add(mut self, credential: Credential) -> Result<String, Failure> {
        let name = self.name;
        if let Some(Version { place, .. }) =
            self.before.iter().find(|it| it.table.contains_key(name))
        {
            return Err(format!(
                "{place} has a section [{name}] already; `tenant renew` and `tenant token` issue new \
                 credentials"
            )
            .into());
        }
        if self.own.exists() {
            let own = self.own.display();
            return Err(format!("{own} exists; choose another name, or remove it").into());
        }
        // The name may have had certificates, and even a new ledger may lack some.
        let since = format!("{}{name} {}\n", access::SINCE_LINE, cert::cut_off());
        let section = client::create_tenant(&mut self.dir, name, credential)?;
        self.delivery.edit(&mut self.dir, |old, _| Ok(format!("{old}{section}{since}")))?;
        let text = format!("source {} to lock {name}/*\n", self.own.join("env").display());
        self.delivery.finish(&mut self.dir, "", &text)
    }

    fn renew(mut self) -> Result<String, String> {
        self.check_exists()?;
        let last = self.revoke_step("when every client has it");
        client::issue(&mut self.dir, self.name, Credential::Certificate)?;
        let own = self.own.display();
        let text = format!("give {own} to the tenant; its env uses the new certificate\n{last}");
        self.dir.commit().map(|()| text)
    }

    fn add_token(mut self) -> Result<String, Failure> {
        self.check_exists()?;
        let (name, mut overlaps) = (self.name, false);
        let new = client::issue(&mut self.dir, name, Credential::Token)?;
        self.delivery.edit(&mut self.dir, |old, table| {
            let mut all = hashes(table, name);
            overlaps |= !all.is_empty();
            all.extend(new.as_deref());
            edit::set(old, Some(name), TOKEN_HASHES, Some(all.into()))
        })?;
        let own = self.own.display();
        let mut then =
            format!("then give {own} to the tenant; its env uses the new access token\n");
        if overlaps {
            let flag = if matches!(self.delivery, Delivery::Files) { " --no-apply" } else { "" };
            let finish = self.dir.command(&format!("tenant token {name} --finish{flag}"));
            let _ = writeln!(then, "when every client has it, run {finish}");
            then += "`leasehold credentials` shows who is still connected with an earlier one\n";
        }
        then += &self.revoke_step("when every client has it");
        self.delivery.finish(&mut self.dir, "", &then)
    }

    fn finish_token(mut self) -> Result<String, Failure> {
        self.check_exists()?;
        let name = self.name;
        let own = client::token_hash(&self.own);
        if self.delivery.draft().is_some()
            && let Some((own, newest)) = own.as_ref().zip(hashes(&self.before[0].table, name).pop())
            && !own.eq_ignore_ascii_case(newest)
        {
            return Err(format!(
                "the newest access token of {name} is not the one in {}; finish in the copy of the \
                 directory that has issued it, or run this without --finish first",
                self.own.display()
            )
            .into());
        }
        self.delivery.edit(&mut self.dir, |old, table| {
            let is_own = |hash: &&str| own.as_ref().is_none_or(|it| it.eq_ignore_ascii_case(hash));
            let newest = hashes(table, name).into_iter().rfind(is_own).ok_or_else(|| {
                format!("[{name}] has no new access token; run this without --finish first")
            })?;
            edit::set(old, Some(name), TOKEN_HASHES, Some(newest.into()))
        })?;
        let mut then = format!("`leasehold credentials` shows what {name} is connected with\n");
        if Credential::Token.is_used_in(&self.own) {
            then += &self.revoke_step("if the tenant's files have leaked");
        }
        let text = format!("{name} keeps only its newest access token\n");
        self.delivery.finish(&mut self.dir, &text, &then)
    }

    fn revoke(mut self) -> Result<String, Failure> {
        let (name, text) = (self.name, self.shut_out()?);
        // Also covers the certificates that are not in the ledger.
        let since = cert::cut_off();
        self.delivery.edit(&mut self.dir, |old, table| {
            if !table.contains_key(name) {
                return Ok(old.to_owned());
            }
            let with_since = edit::set(old, Some(name), SINCE, Some(since.as_str().into()))?;
            edit::set(&with_since, Some(name), TOKEN_HASHES, None)
        })?;
        let [renew, token] =
            ["renew", "token"].map(|verb| self.dir.command(&format!("tenant {verb} {name}")));
        if self.delivery.draft().is_some() {
            let then = format!("for a new credential, run {renew} or {token}\n");
            return self.delivery.finish(&mut self.dir, &text, &then);
        }
        let first = format!(
            "{text}to spare the rightful holders, first run {renew} or {token}, and give them the \
             new files\n"
        );
        self.delivery.finish(&mut self.dir, &first, "")
    }

    fn remove(mut self) -> Result<String, Failure> {
        let (name, text) = (self.name, self.shut_out()?);
        // An older policy still has the section, and the ledger may lack certificates.
        let since = format!("\n{}{name} {}\n", access::SINCE_LINE, cert::cut_off());
        self.delivery.edit(&mut self.dir, |old, table| {
            let admins = table.iter().filter(|(_, it)| it.get("admin") == Some(&Value::from(true)));
            if admins.map(|(admin, _)| admin.as_str()).eq([name]) {
                return Err(format!("[{name}] is the only admin; use `tenant revoke` instead"));
            }
            Ok(edit::remove_section(old, name)? + &since)
        })?;
        let files = client::FILES.map(|file| self.own.join(file));
        let mut then = String::new();
        if entries(&self.own).iter().any(|entry| !files.contains(entry)) {
            let _ = writeln!(then, "delete what is left in {}", self.own.display());
        }
        for path in files.into_iter().chain([self.own]) {
            self.dir.delete(path);
        }
        self.delivery.finish(&mut self.dir, &text, &then)
    }

    /// Begins to take all credentials from the tenant.
    fn shut_out(&mut self) -> Result<String, String> {
        if let Some(draft) = self.delivery.draft() {
            draft.shuts_out = Some(self.name.to_owned());
        }
        let certificates = certificates(&self.dir, &Ledger::read(&self.ca)?, self.name)?;
        if certificates.is_empty() {
            self.check_exists()?;
            if revoke::has_list(&self.dir) {
                return Ok(String::new());
            }
        }
        self.delivery.revoke(&mut self.dir, &certificates)
    }

    /// Returns the step that revokes the tenant's certificates so far.
    fn revoke_step(&self, when: &str) -> String {
        // A damaged certificate must not prevent its own replacement.
        let all = Ledger::read(&self.ca).and_then(|it| certificates(&self.dir, &it, self.name));
        revoke::last_step(&self.dir, &all.unwrap_or_default(), when)
    }

    fn check_exists(&self) -> Result<(), String> {
        if self.before.iter().any(|it| it.table.contains_key(self.name)) {
            return Ok(());
        }
        Err(format!("there is no tenant {}; see {}", self.name, self.dir.command("tenant list")))
    }
}

/// Returns the permissions of the policy, if it was fetched, and then those of each node.
fn permissions(dir: &Directory, delivery: &mut Delivery) -> Result<Vec<Version>, String> {
    let mut texts = Vec::new();
    texts.extend(delivery.draft().map(|it| (POLICY.to_owned(), it.policy.permissions.clone())));
    for file in dir.copies(PERMISSIONS) {
        if !dir.is_changed(&file) {
            access::read(&file)?;
        }
        texts.push((file.display().to_string(), dir.read(&file)?));
    }
    if texts.is_empty() {
        return Err(format!("{} has no */{PERMISSIONS}", dir.join(NODES).display()));
    }
    let parse = |(place, text): (String, String)| {
        let table = edit::parse(&text).map_err(|why| format!("{place}: {why}"))?;
        Ok(Version { place, text, table })
    };
    texts.into_iter().map(parse).collect()
}

fn hashes<'a>(permissions: &'a Table, name: &str) -> Vec<&'a str> {
    edit::strings(permissions.get(name).and_then(|section| section.get(TOKEN_HASHES)))
}

fn certificates(dir: &Directory, ledger: &Ledger, name: &str) -> Result<Vec<Certificate>, String> {
    let file = dir.join(CLIENTS).join(name).join("client.pem");
    let mut found = ledger.find(&file, |it| it.is_of_client(name))?;
    found.retain(|it| it.is_of_client(name));
    Ok(found)
}

fn list(dir: &mut Directory) -> Result<String, String> {
    let mut delivery = Delivery::if_reachable(dir);
    let (versions, ledger) = (permissions(dir, &mut delivery)?, Ledger::read(&dir.join(CA))?);
    let Version { place: first, text, table } = &versions[0];
    let parsed = access::parse(&edit::line_feeds(text)).map_err(|problems| problems.join("; "))?;
    let revoked = revoke::on_record(dir, &ledger)?;
    let (width, mut text) = (table.keys().map(String::len).max().unwrap_or(0), String::new());
    for name in table.keys() {
        let identity = parsed.identity(&access::Credential::Name(name.as_str().into()));
        let since = identity.and_then(|it| it.certificates_since);
        let own = dir.join(CLIENTS).join(name);
        let mark = |kind: Credential, is_own| {
            if is_own && kind.is_used_in(&own) { "  current" } else { "" }
        };
        let (certificate, token) =
            (Certificate::read(&own.join("client.pem"))?, client::token_hash(&own));
        let describe = |it: &Certificate| {
            let (serial, date) = (it.serial(), it.end().to_datetime().date());
            let mark = mark(Credential::Certificate, Some(it) == certificate.as_ref());
            if revoked.contains(it) || since.is_some_and(|since| it.start().timestamp() < since) {
                return format!("certificate {serial}  revoked{mark}");
            }
            let verb = if it.end() < cert::now() { "expired" } else { "expires" };
            format!("certificate {serial}  {verb} {date}{mark}")
        };
        let mut lines: Vec<_> = certificates(dir, &ledger, name)?.iter().map(describe).collect();
        for hash in hashes(table, name) {
            let is_own = token.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(hash));
            lines.push(format!("access token {hash:.8}{}", mark(Credential::Token, is_own)));
        }
        if lines.is_empty() {
            lines.push("no credential on record".to_owned());
        }
        for line in lines {
            let _ = writeln!(text, "{name:width$}  {line}");
        }
    }
    for other in versions.iter().filter(|other| other.table != *table) {
        let _ = writeln!(text, "warning: {} differs from {first}", other.place);
    }
    if matches!(delivery, Delivery::Later) {
        let unread = "the cluster's policy could not be read, and may differ";
        let _ = writeln!(text, "warning: {}", dir.warning.as_deref().unwrap_or(unread));
    }
    if !ledger.is_complete() {
        text += "the CA is older than its ledger, so there may be further certificates\n";
    }
    Ok(text)
}
