//! A node's certificate, its key and the certificates of the CAs, read from their files.
//!
//! Everything that a handshake would reject later is found here, while an operator looks: a wrong key, a
//! certificate of another CA, a missing name, a missing purpose.

use std::fmt::Display;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use leasehold_input::{file, pem};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, Error, RootCertStore, ServerConfig};
use sha2::{Digest as _, Sha256};

use super::chain::explain as explain_chain;
use super::replaced::Replaced;
use super::revoked::Revocations;
use super::verifier::PeerVerifier;
use super::{Current, Signature};

/// Where a node's keys are, in PEM format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The certificates of the CAs whose certificates are accepted.
    pub ca: PathBuf,
    /// This node's certificate, followed by those between it and the CA.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The revocation lists of the CAs, which may also be in DER.
    pub crl: Option<PathBuf>,
}

/// What is wrong with one of a node's keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {what}")]
pub struct CredentialsError {
    /// The configuration key of the file that is wrong.
    pub key: &'static str,
    /// The file, what is wrong with it, and what to do.
    pub what: String,
}

/// What handshakes need, made from one reading of the files.
#[derive(Debug)]
pub(super) struct Credentials {
    /// For connections to the client port.
    pub(super) clients: Arc<ServerConfig>,
    /// For connections to the peer port.
    pub(super) peers: Arc<ServerConfig>,
    /// For connections to peers.
    pub(super) dial: Arc<ClientConfig>,
    /// The name in the certificates of this cluster's nodes.
    pub(super) node: ServerName<'static>,
    /// The first end of a certificate in the chain.
    pub(super) expiry: Expiry,
    /// The certificates that are refused although a trusted CA has signed them.
    pub(super) revocations: Arc<Revocations>,
    /// The certificates of `tls-ca`.
    pub(super) cas: Vec<CertificateDer<'static>>,
    /// Equal for equal `cas`.
    pub(super) cas_digest: u64,
    /// Accepts the chains that `cas` have signed. A node's certificate is also that of a client.
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    /// The CAs that earlier readings of `tls-ca` had.
    pub(super) replaced: Replaced,
    /// The certificates of `tls-cert`.
    pub(super) chain: Vec<CertificateDer<'static>>,
}

/// When a certificate expires, and which one it is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// In seconds after 1970.
    pub at: i64,
    /// The configuration key of its file.
    pub key: &'static str,
    /// Its subject.
    pub subject: String,
}

impl Expiry {
    /// How many days before its end a certificate is worth a warning.
    pub const SOON_DAYS: i64 = 30;
}

/// The names in a node's certificate: one for clients that do not know the cluster's name, and one for
/// those that do and for the other nodes.
pub fn node_names(cluster: &str) -> [String; 2] {
    ["node.leasehold".to_owned(), format!("node.{cluster}.leasehold")]
}

/// Returns the first end among the node's certificate, those between it and the CA, and the CA's. Of
/// several CAs only those count that `signs` the chain, and of these the one that lasts longest: a file
/// has several while one replaces another.
fn first_expiry(
    chain: &[CertificateDer<'static>],
    cas: &[CertificateDer<'static>],
    signs: impl Fn(&CertificateDer<'static>) -> bool,
) -> Expiry {
    let expiry = |key, der: &CertificateDer<'_>| {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let at = certificate.validity().not_after.timestamp();
        Some(Expiry { at, key, subject: certificate.subject().to_string() })
    };
    let ca = cas.iter().filter(|ca| signs(ca)).filter_map(|ca| expiry("tls-ca", ca)).max();
    let first = chain.iter().filter_map(|der| expiry("tls-cert", der)).chain(ca).min();
    first.unwrap_or(Expiry { at: i64::MAX, key: "tls-cert", subject: String::new() })
}

impl Credentials {
    /// Reads and checks the files. The error names everything that is wrong with any of them.
    /// Peers are also checked against the revocations of `policy`.
    pub(super) fn load(
        files: &Files,
        cluster: &str,
        policy: &Current<Revocations>,
    ) -> Result<Self, Vec<CredentialsError>> {
        let provider = Arc::new(super::remembered::provider());
        // The first random bytes of a process can take 0.1 s, which no handshake should wait for.
        provider.secure_random.fill(&mut [0]).expect("AWS-LC aborts if it has no entropy");
        let mut problems = Problems(Vec::new());
        let cas = pem::certificates(&files.ca);
        let cas = problems.unless_ok(cas.map_err(|why| wrong("tls-ca", &files.ca, why)));
        let roots = cas.as_ref().and_then(|cas| problems.unless_ok(trust(cas, &files.ca)));
        let roots = roots.map(Arc::new);
        let chain = pem::own_certificates(&files.cert);
        let chain = problems.unless_ok(chain.map_err(|why| wrong("tls-cert", &files.cert, why)));
        let key = problems.unless_ok(read_key(&files.key));
        // In the wrong order, every other check would blame the wrong certificate.
        let chain = chain.and_then(|chain| {
            problems.unless_ok(check_order(&chain, key.as_ref(), &files.cert, &provider))?;
            Some(chain)
        });
        let expiry = chain.as_ref().zip(cas.as_ref()).map(|(chain, cas)| {
            first_expiry(chain, cas, |ca| {
                let alone = trust(std::slice::from_ref(ca), &files.ca).map(Arc::new);
                alone.is_ok_and(|alone| check_chain(chain, cluster, &alone, &provider).is_ok())
            })
        });
        let node = roots.as_ref().zip(chain.as_ref()).and_then(|(roots, chain)| {
            let checked = check_chain(chain, cluster, roots, &provider);
            problems.unless_ok(checked.map_err(|what| wrong("tls-cert", &files.cert, what)))
        });
        let revocations = chain.as_ref().zip(cas.as_ref()).and_then(|(chain, cas)| {
            problems.unless_ok(read_revocations(files, chain, cas)).map(Arc::new)
        });
        let own = chain.clone().zip(key).and_then(|(chain, key)| {
            let own = CertifiedKey::from_der(chain, key, &provider);
            problems.unless_ok(own.map_err(|error| explain_pair(&error, files)))
        });
        let (Some(roots), Some(node), Some(own), Some(expiry), Some(revocations)) =
            (roots, node, own, expiry, revocations)
        else {
            return Err(problems.0);
        };
        let own = Arc::new(SingleCertAndKey::from(own));
        let server = |verifier: Arc<dyn ClientCertVerifier>| {
            let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
            let mut config = builder
                .with_protocol_versions(&[&TLS13])
                .expect("the provider has TLS 1.3")
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(Arc::clone(&own) as _);
            // A resumed session would count although its CA may have been removed since.
            config.send_tls13_tickets = 0;
            config.session_storage = Arc::new(NoServerSessionStorage {});
            Arc::new(config)
        };
        let verifier = |optional| {
            let verifier = client_verifier(&roots, &provider, optional);
            verifier.expect("`check_chain` has made one of the same CAs")
        };
        let mut dial = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has TLS 1.3")
            .with_root_certificates(Arc::clone(&roots))
            .with_client_cert_resolver(Arc::clone(&own) as _);
        dial.resumption = rustls::client::Resumption::disabled();
        dial.enable_sni = false;
        let peers = PeerVerifier {
            inner: verifier(false),
            files: Arc::clone(&revocations),
            policy: policy.clone(),
        };
        let cas = cas.unwrap_or_default();
        let digest = cas.iter().fold(Sha256::new(), Sha256::chain_update).finalize();
        Ok(Self {
            // Clients without a certificate, or with a revoked one, get a sentence instead of an alert.
            clients: server(verifier(true)),
            peers: server(Arc::new(peers)),
            dial: Arc::new(dial),
            node,
            expiry,
            revocations,
            cas,
            cas_digest: u64::from_be_bytes(*digest.first_chunk().expect("it is longer")),
            verifier: verifier(false),
            replaced: Replaced::default(),
            chain: chain.unwrap_or_default(),
        })
    }

    /// Returns whether one of these CAs has signed a certificate of the chain, even an expired one.
    pub(super) fn knows_issuer_of(&self, chain: &[CertificateDer<'_>]) -> bool {
        let parse = |der| x509_parser::parse_x509_certificate(der).ok().map(|(_, it)| it);
        let mut cas = self.cas.iter().filter_map(|der| parse(der));
        cas.any(|ca| {
            chain.iter().filter_map(|der| parse(der)).any(|it| {
                it.issuer() == ca.subject()
                    && Signature::of(&it, ca.public_key()) != Signature::Invalid
            })
        })
    }
}

struct Problems(Vec<CredentialsError>);

impl Problems {
    fn unless_ok<T>(&mut self, result: Result<T, CredentialsError>) -> Option<T> {
        result.map_err(|error| self.0.push(error)).ok()
    }
}

fn wrong(key: &'static str, path: &Path, what: impl Display) -> CredentialsError {
    CredentialsError { key, what: format!("{}: {what}", path.display()) }
}

fn trust(cas: &[CertificateDer<'static>], path: &Path) -> Result<RootCertStore, CredentialsError> {
    let wrong = |what: String| wrong("tls-ca", path, what);
    let mut roots = RootCertStore::empty();
    for (index, certificate) in cas.iter().enumerate() {
        let place = format!("certificate {} of {}", index + 1, cas.len());
        // rustls would accept any certificate here, and then everything that its owner signs.
        let is_ca = x509_parser::parse_x509_certificate(certificate).map(|(_, it)| it.is_ca());
        if !is_ca.map_err(|error| wrong(format!("{place} is damaged: {error}")))? {
            return Err(wrong(format!("{place} is not that of a CA")));
        }
        let added = roots.add(certificate.clone());
        added.map_err(|error| wrong(format!("{place} cannot be used: {error}")))?;
    }
    Ok(roots)
}

fn read_revocations(
    files: &Files,
    chain: &[CertificateDer<'static>],
    cas: &[CertificateDer<'static>],
) -> Result<Revocations, CredentialsError> {
    let mut revocations = Revocations::new(cas.iter().chain(chain));
    if let Some(path) = &files.crl {
        let read = pem::revocation_lists(path).and_then(|lists| revocations.read(&lists));
        read.map_err(|why| wrong("tls-crl", path, why))?;
        revocations.inherit(cas);
    }
    if revocations.affect(chain) {
        let what = "the certificate is revoked in tls-crl; `leaseholdd node renew ID` or \
                    `leaseholdd cert create-node` makes a new one";
        return Err(wrong("tls-cert", &files.cert, what));
    }
    Ok(revocations)
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, CredentialsError> {
    let wrong = |what: String| wrong("tls-key", path, what);
    check_private(path).map_err(wrong)?;
    pem::private_key(path).map_err(wrong)
}

/// Checks that not everybody on this machine can read or change a secret file.
pub(crate) fn check_private(path: &Path) -> Result<(), String> {
    let metadata = std::fs::metadata(path).map_err(|error| error.to_string())?;
    let mode = metadata.permissions().mode() & 0o777;
    let everybody = mode & 0o007;
    // Reading refuses these, which `chmod` would not cure.
    let is_no_secret = metadata.file_type().is_char_device() || metadata.len() > file::LEN_MAX;
    if everybody == 0 || is_no_secret {
        return Ok(());
    }
    let path = path.display();
    Err(format!(
        "everybody on this machine can use it (mode {mode:03o}); run `chmod 600 {path}`, or in \
         Kubernetes give the secret's volume `defaultMode: 0440` and the pod an `fsGroup`"
    ))
}

/// Fails if the key belongs to another certificate of the file than the first.
fn check_order(
    chain: &[CertificateDer<'static>],
    key: Option<&PrivateKeyDer<'static>>,
    path: &Path,
    provider: &CryptoProvider,
) -> Result<(), CredentialsError> {
    let key = key.and_then(|key| provider.key_provider.load_private_key(key.clone_key()).ok());
    let why = key.and_then(|key| pem::misplaced(chain, &key.public_key()?));
    why.map_or(Ok(()), |why| Err(wrong("tls-cert", path, why)))
}

/// Checks that clients and other nodes will accept a node's certificate. Returns the name by which the
/// nodes of this cluster know each other.
fn check_chain(
    chain: &[CertificateDer<'static>],
    cluster: &str,
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<ServerName<'static>, String> {
    let now = UnixTime::now();
    let (own, between) = chain.split_first().ok_or("the file has no certificate")?;
    let verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider))
            .build()
            .map_err(|error| error.to_string())?;
    let [any, of_cluster] = node_names(cluster);
    let named = |name: String| {
        let text =
            format!("cluster {cluster:?} cannot be part of the name {name:?} in certificates");
        ServerName::try_from(name).map_err(|_| text)
    };
    let (any, of_cluster) = (named(any)?, named(of_cluster)?);
    for name in [&any, &of_cluster] {
        let checked = verifier.verify_server_cert(own, between, name, &[], now);
        checked.map_err(|error| explain_chain(&error, chain, name, cluster))?;
    }
    let checked = client_verifier(roots, provider, false)?.verify_client_cert(own, between, now);
    checked.map_err(|error| explain_chain(&error, chain, &of_cluster, cluster))?;
    Ok(of_cluster)
}

fn client_verifier(
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
    optional: bool,
) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let builder =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider));
    let builder = if optional { builder.allow_unauthenticated() } else { builder };
    builder.build().map_err(|error| error.to_string())
}

fn explain_pair(error: &Error, files: &Files) -> CredentialsError {
    let of_key = |what| wrong("tls-key", &files.key, what);
    match error {
        Error::InconsistentKeys(_) => of_key("the key is not that of tls-cert".to_owned()),
        Error::InvalidCertificate(why) => {
            wrong("tls-cert", &files.cert, format!("the certificate cannot be used: {why}"))
        }
        _ => of_key(format!(
            "the key cannot be used: it is damaged or not supported; {}",
            pem::SUPPORTED_KEYS
        )),
    }
}
