//! TLS 1.3 for callers' connections.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use leasehold_input::pem;
use leasehold_input::show::printable;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{Error, ServerConfig};

/// The gateway's certificate, and the files that it was read from.
pub(crate) struct Tls {
    cert: PathBuf,
    key: PathBuf,
    pub(crate) acceptor: TlsAcceptor,
}

impl Tls {
    pub(crate) fn open(cert: PathBuf, key: PathBuf) -> Result<Self, String> {
        Ok(Self { acceptor: load(&cert, &key)?, cert, key })
    }

    /// Reads the files again. If they cannot be used, the old certificate stays.
    pub(crate) fn reload(&mut self) {
        match load(&self.cert, &self.key) {
            Ok(acceptor) => {
                self.acceptor = acceptor;
                tracing::info!("the certificate was read again");
            }
            Err(why) => tracing::warn!("the old certificate stays in use: {}", printable(&why)),
        }
    }
}

fn load(cert: &Path, key: &Path) -> Result<TlsAcceptor, String> {
    let about = |path: &Path, why: &dyn Display| format!("{}: {why}", path.display());
    let chain = pem::certificates(cert).map_err(|why| about(cert, &why))?;
    if let Some(doubt) = chain.doubt {
        tracing::warn!("{}", printable(&about(cert, &doubt)));
    }
    let private = pem::private_key(key).map_err(|why| about(key, &why))?;
    #[allow(deprecated, reason = "the other providers need a C library")]
    let provider = Arc::new(ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain.found, private))
        .map_err(|error| match error {
            Error::InconsistentKeys(_) => {
                about(key, &format_args!("it is not the key of {}", cert.display()))
            }
            error => about(key, &error),
        })?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}
