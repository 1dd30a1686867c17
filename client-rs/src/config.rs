//! Settings of a client, and the parsing of endpoint lists. Everything is checked at once, before
//! anything is sent.

pub(crate) mod cpus;
pub(crate) mod environment;
mod scheduling;

use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold_input::{address, file, secret, show};
use leasehold_protocol::limits::{AUTH_LEN_MAX, LABEL_LEN_MAX};

use self::scheduling::Scheduling;
use crate::core::{TARGETS_MAX, Timing};
use crate::credentials::Credentials;
use crate::error::{Error, invalid_config};

/// What may stand after the question mark of an address.
const OPTIONS: &str = if cfg!(feature = "tls-no-provider") {
    "cluster=NAME, label=TEXT, cpus=LIST, poll=true, thread-priority=N, scheduling=inherit, \
     access-token-file=FILE, ca=FILE, cert=FILE or cert-key=FILE"
} else {
    "cluster=NAME, label=TEXT, cpus=LIST, poll=true, thread-priority=N, scheduling=inherit or \
     access-token-file=FILE (this build has no TLS)"
};

/// Settings of a `Client`. Every field has a default that fits most uses.
///
/// A client follows the files with its credentials. Within a few seconds of a change, it moves its
/// connections to the new ones, and keeps its locks and its places in queues. While a file cannot be
/// used, or the nodes refuse its new content, the client goes on with the old one.
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) endpoints: Vec<String>,
    pub(crate) cluster: Option<String>,
    pub(crate) is_resuming: bool,
    pub(crate) has_explicit_failures: bool,
    pub(crate) connect_timeout: Duration,
    pub(crate) attempt_timeout: Duration,
    pub(crate) call_timeout: Duration,
    pub(crate) label: String,
    pub(crate) credentials: Credentials,
    pub(crate) credential_files: CredentialFiles,
    pub(crate) tls: TlsFiles,
    pub(crate) has_own_thread: bool,
    pub(crate) scheduling: Scheduling,
}

/// The files of the `Credentials`, as far as they can be read again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CredentialFiles {
    pub(crate) secret: Option<PathBuf>,
    pub(crate) token: Option<PathBuf>,
}

/// The files for encrypted connections, in PEM format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    /// The certificates of the CAs whose nodes are accepted.
    pub(crate) ca: Option<PathBuf>,
    /// The client's own certificate, and its key.
    pub(crate) certificate: Option<(PathBuf, PathBuf)>,
}

impl Config {
    /// Settings for a list of endpoints, `HOST:PORT` each, separated by commas, semicolons or
    /// blanks. An IPv6 address stands in brackets. A comma at the end and repeated items are
    /// accepted; anything else that is not an endpoint is an error that quotes it.
    ///
    /// One reachable node is enough: the others are learnt from it.
    ///
    /// Options may follow after a question mark, as in `HOST:PORT,HOST:PORT?cluster=NAME&ca=FILE`:
    /// `cluster`, `label`, `access-token-file`, and for encrypted connections `ca`, `cert` and `cert-key`.
    /// They mean the same as the methods `cluster`, `label`, `access_token_file`, `ca` and `certificate`.
    /// The library's threads follow `cpus=0,2-3`, `poll=true`, `thread-priority=N` and `scheduling=inherit`.
    pub fn new(address: &str) -> Result<Self, Error> {
        let (endpoints, options) = address.split_once('?').unwrap_or((address, ""));
        Self::with_endpoints(endpoints)?.with_options(options.split('&'))
    }

    fn with_endpoints(endpoints: &str) -> Result<Self, Error> {
        Ok(Self {
            endpoints: parse_endpoints(endpoints)?,
            cluster: None,
            is_resuming: false,
            has_explicit_failures: false,
            connect_timeout: Duration::from_secs(1),
            attempt_timeout: Duration::from_secs(2),
            call_timeout: Duration::from_secs(10),
            label: default_label(),
            credentials: Credentials::default(),
            credential_files: CredentialFiles::default(),
            tls: TlsFiles::default(),
            has_own_thread: false,
            scheduling: Scheduling::default(),
        })
    }

    /// The endpoints, `HOST:PORT` each, in the order of the list.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Applies options as they stand in an address, `NAME=VALUE` each. For the C library.
    #[doc(hidden)]
    pub fn with_options<'a>(
        mut self,
        options: impl Iterator<Item = &'a str>,
    ) -> Result<Self, Error> {
        #[cfg_attr(
            not(feature = "tls-no-provider"),
            expect(unused_mut, reason = "only TLS options set them")
        )]
        let (mut cert, mut key) = (None, None);
        for option in options.filter(|option| !option.is_empty()) {
            self = match option.split_once('=') {
                Some(("cluster", name)) => self.cluster(name),
                Some(("label", label)) => self.label(label),
                Some((name @ ("cpus" | "poll" | "thread-priority" | "scheduling"), value)) => {
                    self.scheduling.set(name, value)?;
                    self
                }
                Some(("access-token-file", path)) => self.access_token_file(path)?,
                #[cfg(feature = "tls-no-provider")]
                Some(("ca", path)) => self.ca(path),
                #[cfg(feature = "tls-no-provider")]
                Some(("cert", path)) => {
                    cert = Some(PathBuf::from(path));
                    self
                }
                #[cfg(feature = "tls-no-provider")]
                Some(("cert-key", path)) => {
                    key = Some(PathBuf::from(path));
                    self
                }
                _ => {
                    let text = show::brief(&format!("option {option:?}: expected {OPTIONS}"));
                    return Err(invalid_config(text));
                }
            };
        }
        self.tls.certificate = match (cert, key) {
            (Some(cert), Some(key)) => Some((cert, key)),
            (None, None) => self.tls.certificate,
            _ => return Err(invalid_config("the options cert and cert-key belong together")),
        };
        Ok(self)
    }

    /// Encrypts all connections, and accepts only nodes with a certificate of a CA in this file (PEM).
    /// The certificate must name the cluster, if `cluster` does.
    #[cfg(feature = "tls-no-provider")]
    #[must_use]
    pub fn ca(mut self, path: impl Into<PathBuf>) -> Self {
        self.tls.ca = Some(path.into());
        self
    }

    /// The files with the client's certificate and its key (PEM), by which the nodes know the client.
    #[cfg(feature = "tls-no-provider")]
    #[must_use]
    pub fn certificate(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.tls.certificate = Some((cert.into(), key.into()));
        self
    }

    /// The cluster to use, by name or by id. Nodes of other clusters are ignored. By default, or
    /// with an empty name, it is the cluster to which the endpoints belong; connecting fails if
    /// they belong to several. A client that was given a name also changes to a cluster that was
    /// restored under that name, once its old sessions have expired.
    #[must_use]
    pub fn cluster(mut self, name_or_id: impl Into<String>) -> Self {
        self.cluster = Some(name_or_id.into()).filter(|cluster| !cluster.is_empty());
        self
    }

    /// For a client whose owner calls `abandon` after every failure, and knows its threads itself. A guard that is
    /// dropped is then released like one that has finished. For the C library, the command line and the gateway.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_explicit_failures(mut self) -> Self {
        self.has_explicit_failures = true;
        self
    }

    /// For a client that may have to renew the locks of an earlier one. Like a client that reconnects, it gets
    /// in at a full node or quota, at its second attempt.
    #[doc(hidden)]
    #[must_use]
    pub const fn resuming(mut self) -> Self {
        self.is_resuming = true;
        self
    }

    /// How long one connection may take to be set up, handshake included, before another node is
    /// tried. It applies to each address of a host name, and not to the look-up. Default 1 s.
    #[must_use]
    pub const fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// How long one attempt of a request waits for its answer before it is sent again, possibly to
    /// another node, under the same number. Default 2 s; renewals use less where their TTL
    /// demands it.
    #[must_use]
    pub const fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout;
        self
    }

    /// The deadline of every call, all its attempts included; an acquire has this on top of its
    /// wait, unless it is patient. Default 10 s.
    #[must_use]
    pub const fn call_timeout(mut self, timeout: Duration) -> Self {
        self.call_timeout = timeout;
        self
    }

    /// What listings show for this client's sessions; at most 128 bytes. Default
    /// `PROGRAM@HOST:PROCESS-ID`.
    #[must_use]
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.label = label.into();
        self
    }

    /// Runs the client on a thread of its own, as it does outside tokio. It then renews its locks even
    /// while the program's whole runtime is blocked, and each answer costs a switch of threads.
    #[must_use]
    pub const fn own_thread(mut self) -> Self {
        self.has_own_thread = true;
        self
    }

    /// The file with the cluster secret, the same as on the nodes. Needed only for operators'
    /// requests: changes of members, limits and leaders, forced releases, and backups. The secret
    /// itself is never sent.
    pub fn secret_file(mut self, path: impl AsRef<Path>) -> Result<Self, Error> {
        self.credentials.secret = read_secret(path.as_ref())?;
        self.credential_files.secret = lasting(path.as_ref());
        Ok(self)
    }

    /// The file with the access token that shows nodes who this client is. Needed where the nodes
    /// have a permissions file. The token is sent over encrypted connections, or within one machine.
    pub fn access_token_file(mut self, path: impl AsRef<Path>) -> Result<Self, Error> {
        self.credentials.token = read_token(path.as_ref())?;
        self.credential_files.token = lasting(path.as_ref());
        Ok(self)
    }

    /// Identifies the client by this access token alone, in place of any token or certificate that
    /// was set before. See `access_token_file`.
    pub fn access_token(mut self, token: impl Into<Vec<u8>>) -> Result<Self, Error> {
        let token = token.into();
        if !(1..=AUTH_LEN_MAX).contains(&token.len()) {
            let text =
                format!("an access token has 1 to {AUTH_LEN_MAX} bytes, not {}", token.len());
            return Err(invalid_config(text));
        }
        self.credentials.token = token;
        (self.credential_files.token, self.tls.certificate) = (None, None);
        Ok(self)
    }

    /// Checks the settings and reads the files for encryption, without connecting.
    pub fn check(&self) -> Result<(), Error> {
        #[cfg(feature = "tls-no-provider")]
        crate::tls::Tls::open(self)?;
        self.validate()
    }

    pub(crate) const fn timing(&self) -> Timing {
        Timing {
            connect: self.connect_timeout,
            attempt: self.attempt_timeout,
            call: self.call_timeout,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        let timeouts = [
            ("connect_timeout", self.connect_timeout),
            ("attempt_timeout", self.attempt_timeout),
            ("call_timeout", self.call_timeout),
        ];
        for (name, timeout) in timeouts {
            if timeout < Duration::from_millis(10) || timeout > Duration::from_secs(600) {
                let given_ms = timeout.as_millis();
                let text = format!("{name} is {given_ms} ms; it must be 10 ms to 600,000 ms");
                return Err(invalid_config(text));
            }
        }
        if self.label.len() > LABEL_LEN_MAX {
            let len = self.label.len();
            let text = format!("the label has {len} bytes; at most {LABEL_LEN_MAX} are allowed");
            return Err(invalid_config(text));
        }
        Ok(())
    }
}

/// Returns a path that keeps its meaning if the program changes its working directory.
pub(crate) fn anchored(path: &Path) -> PathBuf {
    std::path::absolute(file::expand(path)).unwrap_or_else(|_| path.to_owned())
}

/// Returns the path by which a file is read again. A pipe gives its content once, and the number of a
/// descriptor may pass to another file.
fn lasting(path: &Path) -> Option<PathBuf> {
    let is_descriptor = ["/dev/fd", "/dev/stdin", "/proc"].iter().any(|it| path.starts_with(it));
    Some(anchored(path)).filter(|path| !is_descriptor && path.is_file())
}

pub(crate) fn read_secret(path: &Path) -> Result<Vec<u8>, Error> {
    read_credential(path, "the cluster secret")
}

pub(crate) fn read_token(path: &Path) -> Result<Vec<u8>, Error> {
    let token = read_credential(path, "the access token")?;
    if token.len() > AUTH_LEN_MAX {
        let (path, len) = (path.display(), token.len());
        let text = format!("the access token {path}: {len} bytes, at most {AUTH_LEN_MAX}");
        return Err(invalid_config(text));
    }
    Ok(token)
}

/// Reads a file that holds one secret, without blanks at its end.
fn read_credential(path: &Path, what: &str) -> Result<Vec<u8>, Error> {
    let bad = |why: &str| invalid_config(format!("{what} {}: {why}", path.display()));
    let credential = secret::read(path).map_err(|why| bad(&why))?;
    if credential.is_empty() {
        return Err(bad("the file is empty"));
    }
    Ok(credential)
}

fn default_label() -> String {
    let path = std::env::args_os().next().unwrap_or_default();
    let name = Path::new(&path).file_name().unwrap_or_default().to_string_lossy();
    format!("{}@{}:{}", cut(&name, 32), cut(&host_name(), 64), std::process::id())
}

/// Returns the characters that fit into `len` bytes.
fn cut(text: &str, len: usize) -> String {
    let fitting = text.char_indices().take_while(|(at, next)| at + next.len_utf8() <= len);
    fitting.map(|(_, next)| next).collect()
}

#[cfg(unix)]
fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(not(unix))]
fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}

/// Parses a comma-separated list; see `Config::new`.
pub(crate) fn parse_endpoints(list: &str) -> Result<Vec<String>, Error> {
    let items = address::items(list);
    if items == [""] {
        let text = "no endpoint is given; expected HOST:PORT, several separated by commas";
        return Err(invalid_config(text));
    }
    let mut endpoints: Vec<String> = Vec::new();
    for endpoint in items {
        check_endpoint(endpoint)
            .map_err(|why| invalid_config(show::brief(&format!("endpoint {endpoint:?}: {why}"))))?;
        if !endpoints.iter().any(|known| known == endpoint) {
            endpoints.push(endpoint.to_owned());
        }
    }
    if endpoints.len() > TARGETS_MAX {
        let count = endpoints.len();
        let text = format!("{count} endpoints are given; at most {TARGETS_MAX} are allowed");
        return Err(invalid_config(text));
    }
    Ok(endpoints)
}

/// Checks that the text is `HOST:PORT`; the error says what is wrong with it.
pub(crate) fn check_endpoint(endpoint: &str) -> Result<(), &'static str> {
    address::split(endpoint)?;
    // Rust's parser of numbers allows a sign.
    if endpoint.contains(":+") { Err("the port is not a number from 1 to 65535") } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_lists_are_read_with_care() {
        let list = parse_endpoints(" a.example:7000, 10.0.0.1:7001 ,[::1]:7002,a.example:7000, ");
        assert_eq!(list.expect("valid"), ["a.example:7000", "10.0.0.1:7001", "[::1]:7002"]);
    }

    #[test]
    fn a_bad_endpoint_is_quoted() {
        let bad = [
            "host",
            "host:",
            ":7000",
            "host:0",
            "host:70000",
            "host:+80",
            "::1:7000",
            "[::1]7000",
            "[::1",
            "[host]:7000",
            "http://host:7000",
            "ho st:7000",
            "a:1,,b:2",
            "host/x:80",
        ];
        for list in bad {
            let error = parse_endpoints(list).expect_err(list);
            let quoted = error.message().split('"').nth(1).expect("it quotes the endpoint");
            assert!(list.split(',').any(|item| item == quoted), "{error}");
        }
        for none in [" , ", ""] {
            let error = parse_endpoints(none).expect_err("empty");
            assert!(error.message().starts_with("no endpoint is given"), "{error}");
        }
    }

    #[test]
    fn options_follow_the_list() {
        let config = Config::new("a:1,b:2?cluster=orders&label=x&").expect("valid");
        assert_eq!((config.endpoints.len(), config.label.as_str()), (2, "x"));
        assert_eq!(config.cluster.as_deref(), Some("orders"));
        for bad in ["a:1?cluster", "a:1?secret=x", "a:1?Cluster=x", "a:1?x&label=y"] {
            let error = Config::new(bad).expect_err(bad);
            assert!(error.message().contains("expected cluster=NAME"), "{error}");
        }
        #[cfg(feature = "tls-no-provider")]
        {
            let config = Config::new("a:1?ca=/c&cert=/d&cert-key=/e").expect("valid");
            assert_eq!(config.tls.certificate, Some(("/d".into(), "/e".into())));
            let error = Config::new("a:1?ca=/c&cert=/d").expect_err("half of it");
            assert!(error.message().contains("belong together"), "{error}");
        }
    }

    #[test]
    fn only_a_token_from_an_ordinary_file_is_read_again() {
        assert!(lasting("Cargo.toml".as_ref()).is_some_and(|path| path.is_absolute()));
        assert_eq!(
            ["/dev/null", "/proc/self/exe"].map(|path| lasting(path.as_ref())),
            [None, None]
        );
        let file = tempfile::NamedTempFile::new().expect("made");
        std::fs::write(&file, "the gateway's").expect("written");
        let own = Config::new("a:1").and_then(|it| it.access_token_file(&file)).expect("valid");
        assert_eq!(own.access_token("a caller's").expect("valid").credential_files.token, None);
    }

    /// CVE-2026-24308 (`ZooKeeper`): a client logged its configuration with the secrets.
    #[test]
    fn a_configuration_shows_no_secret() {
        let shown = |text: &str| {
            let mut config = Config::new("a:1").expect("valid");
            config.credentials = Credentials { secret: text.into(), token: text.into() };
            format!("{config:?}")
        };
        assert_eq!(shown("one secret"), shown("another"));
    }

    #[test]
    fn the_default_label_names_the_host_and_fits() {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").expect("Linux has it");
        let label = default_label();
        assert!(label.ends_with(&format!("@{}:{}", host.trim(), std::process::id())), "{label}");
        assert_eq!(cut("aéé", 4), "aé");
    }

    #[test]
    fn the_list_is_bounded() {
        let list: Vec<_> = (0..=TARGETS_MAX).map(|n| format!("host{n}:1")).collect();
        let error = parse_endpoints(&list.join(",")).expect_err("too many");
        assert!(error.message().starts_with("65 endpoints are given; at most 64"), "{error}");
    }

    #[test]
    fn impossible_settings_name_themselves() {
        let config = Config::new("a:1").expect("valid");
        assert_eq!(config.validate(), Ok(()));
        let error = config.clone().call_timeout(Duration::ZERO).validate().expect_err("too short");
        assert!(error.to_string().contains("call_timeout"), "{error}");
        let error = config.label("x".repeat(129)).validate().expect_err("too long");
        assert!(error.message().contains("129 bytes"), "{error}");
    }
}
