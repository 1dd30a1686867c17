//! Settings from the command line's environment variables.

use super::Config;
use crate::error::{Error, invalid_config};

pub(crate) const LOCAL_NODE: &str = "127.0.0.1:7400";
const IDENTITY: [&str; 3] = ["cert", "cert-key", "access-token-file"];

impl Config {
    /// Reads the command line's variables, which `leaseholdd init` writes into a file named `env`.
    ///
    /// `LEASEHOLD_ENDPOINTS` has the form of [`Config::new`]; the default is `127.0.0.1:7400`.
    /// `LEASEHOLD_CLUSTER` applies unless that address names a cluster. `LEASEHOLD_CA`,
    /// `LEASEHOLD_CERT`, `LEASEHOLD_CERT_KEY` and `LEASEHOLD_ACCESS_TOKEN_FILE` apply unless it names a
    /// file. An empty variable counts as unset.
    pub fn from_env() -> Result<Self, Error> {
        Self::from_env_with(None, &[])
    }

    /// Like `from_env`, with a program's own address and `NAME=VALUE` settings. See `leasehold_open_env`.
    #[doc(hidden)]
    pub fn from_env_with(address: Option<&str>, settings: &[&str]) -> Result<Self, Error> {
        let (address, settings) = resolve(address, settings, variable)?;
        Self::new(&address)?.with_options(settings.iter().map(String::as_str))
    }
}

pub(super) fn variable(name: &str) -> Result<Option<String>, Error> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    let text = value.map(std::ffi::OsString::into_string).transpose();
    text.map_err(|_| invalid_config(format!("{name} is not UTF-8")))
}

/// Returns the address, and the settings that are not empty.
fn resolve(
    address: Option<&str>,
    settings: &[&str],
    variable: impl Fn(&str) -> Result<Option<String>, Error>,
) -> Result<(String, Vec<String>), Error> {
    let endpoints = variable("LEASEHOLD_ENDPOINTS")?;
    let chosen = address.or(endpoints.as_deref()).unwrap_or(LOCAL_NODE);
    let is_empty = |setting: &&&str| setting.split_once('=').is_some_and(|(_, it)| it.is_empty());
    let mut all: Vec<_> =
        settings.iter().filter(|it| !is_empty(it)).map(|&it| it.to_owned()).collect();
    // The variables describe one cluster, and other nodes may belong to another.
    if address.is_none() || address == endpoints.as_deref() {
        for name in inherited(chosen, settings) {
            let value = variable(&format!("LEASEHOLD_{}", name.to_uppercase().replace('-', "_")))?;
            all.extend(value.map(|value| format!("{name}={value}")));
        }
    }
    Ok((chosen.to_owned(), all))
}

/// Returns the names of the settings that come from variables.
fn inherited(address: &str, settings: &[&str]) -> Vec<&'static str> {
    let options: Vec<_> = address.split_once('?').map_or("", |(_, it)| it).split('&').collect();
    let has = |list: &[&str], name: &str| list.iter().any(|it| it.split('=').next() == Some(name));
    let has_identity = |list: &[&str]| IDENTITY.iter().any(|name| has(list, name));
    let mut names = Vec::new();
    if !has(&options, "cluster") {
        names.push("cluster");
    }
    if !has(&options, "ca") && !has_identity(&options) {
        names.push("ca");
        // A node refuses a client with two identities.
        if !has_identity(settings) {
            names.extend(IDENTITY);
        }
    }
    names.retain(|name| !has(settings, name));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(endpoints: Option<&str>, address: Option<&str>, settings: &[&str]) -> String {
        let variable = |name: &str| {
            Ok(match name {
                "LEASEHOLD_ENDPOINTS" => endpoints.map(str::to_owned),
                "LEASEHOLD_CLUSTER" | "LEASEHOLD_CA" | "LEASEHOLD_ACCESS_TOKEN_FILE" => {
                    Some("env".into())
                }
                _ => None,
            })
        };
        let (address, settings) = resolve(address, settings, variable).expect("valid");
        format!("{address} {}", settings.join(" "))
    }

    #[test]
    fn the_variables_apply_only_to_their_own_cluster() {
        let all = "cluster=env ca=env access-token-file=env";
        assert_eq!(resolved(None, None, &[]), format!("127.0.0.1:7400 {all}"));
        assert_eq!(resolved(Some("a:1"), None, &[]), format!("a:1 {all}"));
        assert_eq!(resolved(Some("a:1"), Some("a:1"), &[]), format!("a:1 {all}"));
        assert_eq!(resolved(Some("a:1"), Some("b:1"), &["label=x"]), "b:1 label=x");
    }

    #[test]
    fn the_address_and_the_program_come_before_the_variables() {
        assert_eq!(resolved(Some("a:1?cert=c"), None, &[]), "a:1?cert=c cluster=env");
        assert_eq!(resolved(Some("a:1?cluster=c&ca=d"), None, &[]), "a:1?cluster=c&ca=d ");
        assert_eq!(resolved(Some("a:1"), None, &["cert=c", "cluster="]), "a:1 cert=c ca=env");
        assert_eq!(resolved(Some("a:1"), None, &["ca=d=", "cert="]), "a:1 ca=d= cluster=env");
    }
}
