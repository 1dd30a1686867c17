//! The command line, and what it allows.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;

use clap::{Args, Parser, value_parser};
use leasehold::{Config, Error};

/// Serves Leasehold's locks and elections over gRPC
#[derive(Parser, Debug)]
#[command(name = "leasehold-grpc", version = leasehold_version::LONG)]
pub(crate) struct Options {
    /// Address to listen on; an address other than loopback requires --tls-cert or --insecure
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7450")]
    pub(crate) listen: String,
    /// Encrypt callers' connections with this certificate chain
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Accept callers without TLS or an access token on any address
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    cluster: Cluster,
    #[command(flatten)]
    pub(crate) limits: Limits,
}

/// The gateway's own identity has no variables: callers must not inherit that of a shell.
#[derive(Args, Debug)]
#[command(next_help_heading = "The cluster")]
struct Cluster {
    /// Comma-separated node addresses (HOST:PORT)
    #[arg(long, value_name = "LIST", default_value = "127.0.0.1:7400")]
    #[arg(env = "LEASEHOLD_ENDPOINTS", hide_env_values = true)]
    endpoints: String,
    /// The cluster's name or id
    #[arg(long = "cluster", value_name = "NAME")]
    #[arg(env = "LEASEHOLD_CLUSTER", hide_env_values = true)]
    name: Option<String>,
    /// Use TLS to the nodes, and verify them against the CA in this file
    #[arg(long, value_name = "FILE", env = "LEASEHOLD_CA", hide_env_values = true)]
    ca: Option<PathBuf>,
    /// A client certificate for callers that send no access token
    #[arg(long, value_name = "FILE", requires = "cert_key")]
    cert: Option<PathBuf>,
    /// The private key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    cert_key: Option<PathBuf>,
    /// An access token for callers that send none
    #[arg(long, value_name = "FILE", conflicts_with = "cert")]
    access_token_file: Option<PathBuf>,
}

/// What the gateway accepts at one time.
#[derive(Args, Clone, Copy, Debug)]
#[command(next_help_heading = "Limits")]
pub(crate) struct Limits {
    /// Maximum number of connections from callers
    #[arg(long = "max-connections", value_name = "N", default_value_t = 1024)]
    #[arg(value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub(crate) connections: u32,
    /// Maximum number of access tokens in use; each has its own connections to the nodes
    #[arg(long = "max-tokens", value_name = "N", default_value_t = 64)]
    #[arg(value_parser = value_parser!(u32).range(1..=10_000))]
    pub(crate) tokens: u32,
    /// Maximum number of Acquire and Campaign calls in progress per access token
    #[arg(long = "max-waiting", value_name = "N", default_value_t = 4096)]
    #[arg(value_parser = value_parser!(u32).range(1..=4096))]
    pub(crate) waiting: u32,
    /// Maximum number of Watch and Observe streams per access token
    #[arg(long = "max-streams", value_name = "N", default_value_t = 256)]
    #[arg(value_parser = value_parser!(u32).range(1..=1024))]
    pub(crate) streams: u32,
}

impl Limits {
    /// Returns about how many files the gateway has open at these limits.
    #[cfg(target_os = "linux")]
    pub(crate) const fn open_files(&self) -> usize {
        /// A client has a timer, and up to three connections to each of five nodes.
        const FILES_PER_TOKEN: usize = 16;
        self.connections as usize + FILES_PER_TOKEN * self.tokens as usize
    }
}

/// Who the callers without an access token are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Anonymous {
    /// They have no identity, which nodes without permissions accept.
    Nobody,
    /// They have the gateway's own identity.
    Gateway,
    /// Every caller needs a token that the cluster checks.
    Refused,
}

impl Options {
    /// Returns the address to listen on. Of a name's addresses, one of IPv4 is preferred.
    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        let address = self.listen.to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6);
        address.ok_or_else(|| io::Error::other("the name has no address"))
    }

    /// Returns who the callers without a token are, if the gateway listens at this address.
    pub(crate) fn anonymous(&self, address: SocketAddr) -> Result<Anonymous, String> {
        let has_identity = self.cluster.cert.is_some() || self.cluster.access_token_file.is_some();
        if self.insecure || address.ip().to_canonical().is_loopback() {
            return Ok(if has_identity { Anonymous::Gateway } else { Anonymous::Nobody });
        }
        let remedy = if self.tls_cert.is_none() {
            "give --tls-cert and --tls-key"
        } else if has_identity {
            "each caller needs its own access token: leave out --cert and --access-token-file"
        } else {
            return Ok(Anonymous::Refused);
        };
        Err(format!("other machines can reach {address}, so {remedy}, or pass --insecure"))
    }

    /// Returns the settings of the client for callers without a token.
    pub(crate) fn config(&self) -> Result<Config, Error> {
        let Cluster { endpoints, name, ca, cert, cert_key, access_token_file } = &self.cluster;
        let mut config = Config::new(endpoints)?.with_explicit_failures();
        if let Some(name) = name {
            config = config.cluster(name);
        }
        if let Some(ca) = ca {
            config = config.ca(ca);
        }
        if let (Some(cert), Some(key)) = (cert, cert_key) {
            config = config.certificate(cert, key);
        }
        if let Some(path) = access_token_file {
            config = config.access_token_file(path)?;
        }
        config.check().map(|()| config)
    }
}
