//! Options of every verb, and times with units.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use leasehold::{Client, Config};
pub(super) use leasehold_input::duration::parse as time;
use leasehold_protocol::limits::{FAST_TTL_MS_MIN, MIN_HOLD_MS_MAX, TTL_MS_MAX};
use serde::{Deserialize, Serialize};

use super::connect::connect;
use super::exit::CliError;

/// Where a cluster is looked for unless told otherwise.
const DEFAULT_ENDPOINTS: &str = "127.0.0.1:7400";
/// Deadline of a request unless `--timeout` states another.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The library's limit for one request. `--timeout` may be longer, because it also ends waits of many requests.
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_mins(10);

/// See the module.
#[derive(Args, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[command(next_help_heading = "Options of every command")]
pub(super) struct Options {
    /// Comma-separated node addresses (HOST:PORT); one reachable node is enough
    #[arg(long, global = true, value_name = "LIST", default_value = DEFAULT_ENDPOINTS)]
    #[arg(env = "LEASEHOLD_ENDPOINTS", hide_env_values = true)]
    pub(super) endpoints: String,
    /// Connect only to the cluster with this name or id
    #[arg(long, global = true, value_name = "NAME")]
    #[arg(env = "LEASEHOLD_CLUSTER", hide_env_values = true)]
    pub(super) cluster: Option<String>,
    /// File with the cluster secret, for operator commands on a cluster without a permissions file
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(env = "LEASEHOLD_SECRET_FILE", hide_env_values = true)]
    pub(super) secret_file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) tls: TlsOptions,
    /// File with the access token that identifies this client
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(env = "LEASEHOLD_ACCESS_TOKEN_FILE", hide_env_values = true)]
    pub(super) access_token_file: Option<PathBuf>,
    /// Print JSON
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// Timeout of each request; by default 10s, or 1s if nothing listens at the endpoints
    #[arg(long, global = true, value_name = "TIME", value_parser = time)]
    pub(super) timeout: Option<Duration>,
}

/// Files for encrypted connections.
#[derive(Args, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(super) struct TlsOptions {
    /// Use TLS, and verify the nodes against the CA in this file
    #[arg(
        long = "ca",
        global = true,
        env = "LEASEHOLD_CA",
        hide_env_values = true,
        value_name = "FILE"
    )]
    ca: Option<PathBuf>,
    /// File with this client's certificate
    #[arg(
        long = "cert",
        global = true,
        env = "LEASEHOLD_CERT",
        hide_env_values = true,
        value_name = "FILE",
        requires = "cert_key"
    )]
    cert: Option<PathBuf>,
    /// File with the private key of --cert
    #[arg(
        long = "cert-key",
        global = true,
        env = "LEASEHOLD_CERT_KEY",
        hide_env_values = true,
        value_name = "FILE",
        requires = "cert"
    )]
    cert_key: Option<PathBuf>,
}

impl TlsOptions {
    /// Returns the directory of the CA's file, which `init` shares with a client's credentials.
    pub(super) fn directory(&self) -> Option<&std::path::Path> {
        self.ca.as_deref()?.parent()
    }

    pub(super) fn apply(&self, mut config: Config) -> Config {
        if let Some(ca) = &self.ca {
            config = config.ca(ca);
        }
        match (&self.cert, &self.cert_key) {
            (Some(cert), Some(key)) => config.certificate(cert, key),
            _ => config,
        }
    }
}

impl Options {
    pub(super) fn config(&self) -> Result<Config, CliError> {
        let call_timeout = self.timeout().min(REQUEST_TIMEOUT_MAX);
        let mut config = Config::new(&self.endpoints)?.call_timeout(call_timeout);
        config = config.label(self.label()).with_explicit_failures();
        config = self.tls.apply(config);
        if let Some(cluster) = &self.cluster {
            config = config.cluster(cluster);
        }
        if let Some(path) = &self.access_token_file {
            config = config.access_token_file(path)?;
        }
        match &self.secret_file {
            Some(path) => Ok(config.secret_file(path)?),
            None => Ok(config),
        }
    }

    /// The list of endpoints may end in settings, as in `HOST:PORT?ca=FILE`.
    fn settings(&self) -> &str {
        self.endpoints.split_once('?').map_or("", |(_, settings)| settings)
    }

    /// Returns the label in the address, or else the default one.
    pub(super) fn label(&self) -> String {
        let given = self.settings().rsplit('&').find_map(|setting| setting.strip_prefix("label="));
        given.map_or_else(label, str::to_owned)
    }

    /// The same options for one node alone.
    pub(super) fn for_node(&self, addr: &str) -> Self {
        Self { endpoints: format!("{addr}?{}", self.settings()), ..self.clone() }
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    pub(super) async fn connect(&self) -> Result<Client, CliError> {
        connect(self).await
    }
}

/// What listings show: `USER@HOST:PROCESS-ID`.
pub(super) fn label() -> String {
    let name = rustix::system::uname();
    let host: String = name.nodename().to_string_lossy().chars().take(60).collect();
    format!("{}@{host}:{}", user(), std::process::id())
}

/// Who this is, for listings and for the record of forced releases. Cron sets only `LOGNAME`, and a
/// container often neither.
fn user() -> String {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let name = ["USER", "LOGNAME"].into_iter().find_map(variable);
    let name = name.unwrap_or_else(|| format!("uid{}", rustix::process::getuid().as_raw()));
    name.chars().filter(|c| !c.is_control()).take(16).collect()
}

/// The longest TTL of any cluster.
pub(super) const TTL_MAX: Duration = Duration::from_millis(TTL_MS_MAX as u64);

/// A minimum hold.
pub(super) fn min_hold(text: &str) -> Result<Duration, String> {
    let time = time(text)?;
    let range = FAST_TTL_MS_MIN.into()..=MIN_HOLD_MS_MAX.into();
    if !range.contains(&time.as_millis()) {
        return Err(format!("{text:?} is out of range: a minimum hold is 1s to 24h"));
    }
    Ok(time)
}

/// A time to live: a time within the range of leases.
pub(super) fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = time(text)?;
    if ttl < Duration::from_millis(FAST_TTL_MS_MIN.into()) || ttl > TTL_MAX {
        return Err(format!(
            "{text:?} is out of range: a TTL is 1s to 600s (10m), or from 250ms in a cluster that \
             has the timers of --fast-failover"
        ));
    }
    Ok(ttl)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reported in another system: seconds taken for milliseconds.
    #[test]
    fn a_ttl_out_of_range_is_refused_with_the_range() {
        assert_eq!(ttl("1s"), Ok(Duration::from_secs(1)));
        assert_eq!(ttl("10m"), Ok(Duration::from_mins(10)));
        for bad in ["0s", "249ms", "601s", "11m", "24h", "15000000000ms"] {
            assert!(ttl(bad).expect_err(bad).contains("1s to 600s"), "{bad}");
        }
    }

    #[test]
    fn the_label_fits() {
        assert!(label().len() <= 128, "{}", label());
        assert!(label().contains(&std::process::id().to_string()));
    }
}
