//! TLS for the connections of a client: TLS 1.3 only, without resumption.
//!
//! A node's certificate names its role and its cluster, not its address, so any address will do.

mod fork;
mod socket;

use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;

use leasehold_dial::in_turns;
use leasehold_input::pem::{self, SAME_NAME, SUPPORTED_KEYS};
use leasehold_protocol::error::ErrorCode;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, Error as TlsError, RootCertStore,
};

use self::fork::without_fork;
pub(crate) use self::socket::Socket;
use crate::config::{Config, TlsFiles, anchored};
use crate::error::{Error, Failure, invalid_config};

/// Number of digits of a cluster's id.
const ID_LEN: usize = 32;

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    files: TlsFiles,
    node: ServerName<'static>,
    certificates: Certificates,
    config: Arc<ClientConfig>,
}

/// The content of the files, except the key: that changes only with its certificate.
#[derive(Clone, Debug, PartialEq)]
struct Certificates {
    roots: Vec<CertificateDer<'static>>,
    own: Vec<CertificateDer<'static>>,
}

impl PartialEq for Tls {
    fn eq(&self, other: &Self) -> bool {
        self.certificates == other.certificates
    }
}

impl Tls {
    /// Reads the files; `None` if the client uses no TLS.
    pub(crate) fn open(config: &Config) -> Result<Option<Self>, Error> {
        let files = &config.tls;
        if files.ca.is_none() && files.certificate.is_none() {
            return Ok(None);
        }
        let certificates = read(files).map_err(invalid_config)?;
        let name = node_name(config.cluster.as_deref());
        let config = load(files, &certificates).map_err(invalid_config)?;
        let node = ServerName::try_from(name.clone())
            .map_err(|_| invalid_config(format!("no certificate can have the name {name:?}")))?;
        let own = files.certificate.as_ref().map(|(cert, key)| (anchored(cert), anchored(key)));
        let files = TlsFiles { ca: files.ca.as_deref().map(anchored), certificate: own };
        Ok(Some(Self { files, node, certificates, config }))
    }

    /// Reads the files again. If they cannot be used together, nothing changes.
    pub(crate) fn reread(&mut self) -> Result<(), String> {
        let new = read(&self.files)?;
        if new != self.certificates {
            self.config = load(&self.files, &new)?;
            self.certificates = new;
        }
        Ok(())
    }

    /// The certificates of the CAs.
    pub(crate) fn roots(&self) -> &[CertificateDer<'static>] {
        &self.certificates.roots
    }

    /// Does the client's side of the handshake.
    pub(crate) async fn connect(&self, stream: TcpStream) -> io::Result<TlsStream<Socket>> {
        let connector = TlsConnector::from(Arc::clone(&self.config));
        // In a block, because `connect` computes its first step before it is polled.
        let mut handshake =
            pin!(async { connector.connect(self.node.clone(), Socket(stream)).await });
        let steps = poll_fn(|context| without_fork(|| handshake.as_mut().poll(context)));
        in_turns(steps).await.map_err(|error| match error.kind() {
            // A node that uses TLS says why it refuses a client.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                let text =
                    "the node does not answer TLS; if it does not use it, connect without a CA";
                io::Error::new(io::ErrorKind::ConnectionAborted, text)
            }
            _ => error,
        })
    }
}

/// The name that a node's certificate must have. A client that does not know its cluster's name accepts
/// a node of any cluster of its CA.
fn node_name(cluster: Option<&str>) -> String {
    let is_id = |name: &&str| name.len() == ID_LEN && name.bytes().all(|b| b.is_ascii_hexdigit());
    match cluster.filter(|name| !is_id(name)) {
        Some(name) => format!("node.{name}.leasehold"),
        None => "node.leasehold".to_owned(),
    }
}

fn ca_of(files: &TlsFiles) -> Result<&Path, &'static str> {
    let needed =
        "a client's certificate needs that of the nodes' CA as well: --ca FILE, or ca=FILE";
    files.ca.as_deref().ok_or(needed)
}

fn read(files: &TlsFiles) -> Result<Certificates, String> {
    let about = |path: &Path, why| format!("{}: {why}", path.display());
    let ca = ca_of(files)?;
    let roots = pem::client_cas(ca).map_err(|why| about(ca, why))?;
    let own = match &files.certificate {
        Some((own, _)) => pem::own_certificates(own).map_err(|why| about(own, why))?,
        None => Vec::new(),
    };
    Ok(Certificates { roots, own })
}

/// Returns the program's cryptography, or else that of the crate's features. It installs nothing for the process.
fn provider() -> Result<Arc<CryptoProvider>, &'static str> {
    const BUILT_IN: &[fn() -> CryptoProvider] = &[
        #[cfg(feature = "tls-aws-lc")]
        tokio_rustls::rustls::crypto::aws_lc_rs::default_provider,
        #[cfg(feature = "tls-ring")]
        #[allow(deprecated, reason = "the program's features have chosen ring")]
        tokio_rustls::rustls::crypto::ring::default_provider,
    ];
    if let Some(installed) = CryptoProvider::get_default() {
        return Ok(Arc::clone(installed));
    }
    BUILT_IN.first().map(|make| Arc::new(make())).ok_or(
        "TLS needs a provider: call rustls's `CryptoProvider::install_default` before you connect, or \
         give leasehold the feature `tls-aws-lc` or `tls-ring`",
    )
}

fn load(files: &TlsFiles, certificates: &Certificates) -> Result<Arc<ClientConfig>, String> {
    let (ca, mut roots) = (ca_of(files)?, RootCertStore::empty());
    for (number, certificate) in (1..).zip(&certificates.roots) {
        let added = roots.add(certificate.clone());
        added.map_err(|error| {
            format!("{}: certificate {number} cannot be used: {error}", ca.display())
        })?;
    }
    let provider = provider()?;
    // With aws-lc-rs, the first random bytes of a process can take 0.1 s. In a handshake, that would
    // stop the renewals of the thread's other clients.
    without_fork(|| provider.secure_random.fill(&mut [0]))
        .map_err(|_| "the system provides no random numbers for TLS")?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots);
    let mut config = match &files.certificate {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let wrong = |what: &str| format!("{}: {what}", key.display());
            let parsed = pem::private_key(key).map_err(|why| wrong(&why))?;
            let chain = certificates.own.clone();
            let misplaced = without_fork(|| {
                let signer = provider.key_provider.load_private_key(parsed.clone_key()).ok()?;
                pem::misplaced(&chain, &signer.public_key()?)
            });
            if let Some(why) = misplaced {
                return Err(format!("{}: {why}", certificate.display()));
            }
            without_fork(|| builder.with_client_auth_cert(chain, parsed)).map_err(|error| {
                match error {
                    TlsError::InconsistentKeys(_) => {
                        wrong(&format!("it is not the key of {}", certificate.display()))
                    }
                    TlsError::InvalidCertificate(why) => {
                        format!("{}: it cannot be used: {why}", certificate.display())
                    }
                    _ => wrong(&format!(
                        "it cannot be used: it is damaged or not supported; {SUPPORTED_KEYS}"
                    )),
                }
            })?
        }
    };
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(Arc::new(config))
}

/// Why a connection ended, in words that tell what to do.
pub(crate) fn explain(error: &io::Error) -> Failure {
    let unreachable = || Failure::unreachable(error.to_string());
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<TlsError>());
    let refused = "the node refuses the client's certificate";
    let (code, text) = match tls {
        Some(TlsError::InvalidCertificate(why)) => (
            ErrorCode::CERTIFICATE_REFUSED,
            match why {
                CertificateError::UnknownIssuer => {
                    "the node's certificate is not signed by the client's CA".to_owned()
                }
                CertificateError::BadSignature => {
                    format!("the node's certificate is not signed by the client's CA; {SAME_NAME}")
                }
                CertificateError::ExpiredContext { not_after, .. } => format!(
                    "the node's certificate has expired, or one between it and the CA: it ended at {}",
                    pem::date(*not_after)
                ),
                CertificateError::NotValidYetContext { not_before, .. } => format!(
                    "the node's certificate is not valid before {}, or one between it and the CA; \
                     compare this clock with its issuer's",
                    pem::date(*not_before)
                ),
                CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. } => {
                    "the certificate is not that of a node of the expected cluster".to_owned()
                }
                CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                    format!("the node's certificate has an unsupported signature; {SUPPORTED_KEYS}")
                }
                _ => format!("the node's certificate cannot be used: {error}"),
            },
        ),
        Some(TlsError::AlertReceived(alert)) => (
            ErrorCode::CERTIFICATE_REFUSED,
            match alert {
                AlertDescription::UnknownCA => format!("{refused}: the node does not know its CA"),
                AlertDescription::CertificateExpired => format!(
                    "{refused}: it has expired or is not valid yet, or one between it and the CA; \
                     `leaseholdd cert show FILE` has their dates"
                ),
                AlertDescription::DecryptError => {
                    format!(
                        "{refused}: it cannot verify the signature; {SAME_NAME}; if not: {SUPPORTED_KEYS}"
                    )
                }
                AlertDescription::UnsupportedCertificate => {
                    format!(
                        "{refused}: its extended key usage does not allow clients, or that of a CA in its file"
                    )
                }
                AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
                    refused.to_owned()
                }
                AlertDescription::HandshakeFailure => format!(
                    "the client supports either none of the node's key exchanges, or not the key of \
                     its certificate; {SUPPORTED_KEYS}"
                ),
                _ => return unreachable(),
            },
        ),
        Some(TlsError::InvalidMessage(_)) => {
            (ErrorCode::MALFORMED, "the node does not use TLS".to_owned())
        }
        _ if error.kind() == io::ErrorKind::UnexpectedEof => {
            (ErrorCode::UNREACHABLE, "the connection broke off".to_owned())
        }
        _ => return unreachable(),
    };
    Failure::new(code, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_is_known_by_name_is_expected_in_the_certificate() {
        assert_eq!(node_name(Some("orders")), "node.orders.leasehold");
        assert_eq!(node_name(Some(&"0a".repeat(16))), "node.leasehold");
        assert_eq!(node_name(None), "node.leasehold");
    }

    #[test]
    fn a_refusal_of_an_algorithm_blames_the_certificate() {
        let unknown_algorithm = CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: vec![6, 8],
            supported_algorithms: Vec::new(),
        };
        for error in [
            TlsError::AlertReceived(AlertDescription::DecryptError),
            TlsError::AlertReceived(AlertDescription::HandshakeFailure),
            TlsError::InvalidCertificate(unknown_algorithm),
        ] {
            let Failure { code, message, .. } = explain(&io::Error::other(error));
            assert_eq!(code, ErrorCode::CERTIFICATE_REFUSED, "{message}");
            assert!(message.contains("certificate") && message.contains("P-384"), "{message}");
        }
    }

    #[test]
    fn files_that_cannot_be_used_are_named() {
        let error = |address: &str| {
            let config = Config::new(address).expect("the address is right");
            Tls::open(&config).expect_err(address).to_string()
        };
        assert!(error("a:1?ca=/no/such").contains("/no/such: No such file"));
        assert!(error("a:1?ca=/dev/null").contains("/dev/null: the file has no certificate"));
        assert!(error("a:1?cert=a&cert-key=b").contains("needs that of the nodes' CA"));
    }
}
