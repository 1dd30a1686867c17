//! TLS 1.3 for callers' connections.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use leasehold_input::pem;
use leasehold_input::show::printable;
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{Error, ServerConfig};

/// How long a connection waits for the files before it gets the certificate that was read last.
const READ_WAIT: Duration = Duration::from_millis(250);

/// The gateway's certificate, and the files that it is read from.
pub(crate) struct Tls {
    cert: PathBuf,
    key: PathBuf,
    acceptor: watch::Sender<TlsAcceptor>,
    /// Locked while the files are read. It has the last failure, so that each is logged once.
    reading: Arc<Mutex<Option<String>>>,
}

impl Tls {
    pub(crate) fn open(cert: PathBuf, key: PathBuf) -> Result<Arc<Self>, String> {
        let acceptor = load(&cert, &key)?;
        let (acceptor, reading) = (watch::Sender::new(acceptor), Arc::default());
        Ok(Arc::new(Self { cert, key, acceptor, reading }))
    }

    /// Returns the certificate for a new connection. If the files cannot be used, the old one stays.
    pub(crate) async fn acceptor(self: Arc<Self>) -> TlsAcceptor {
        // A crowd of connections needs no more than one reader.
        if let Ok(mut logged) = Arc::clone(&self.reading).try_lock_owned() {
            let tls = Arc::clone(&self);
            spawn_blocking(move || {
                let failure = tls.read().err();
                if let Some(why) = failure.as_ref().filter(|_| failure != *logged) {
                    warn_of(why);
                }
                *logged = failure;
            });
        }
        drop(timeout(READ_WAIT, self.reading.lock()).await);
        self.acceptor.borrow().clone()
    }

    /// Reads the files now, and logs the result.
    pub(crate) fn reload(&self) {
        match self.read() {
            Ok(()) => tracing::info!("the certificate was read again"),
            Err(why) => warn_of(&why),
        }
    }

    fn read(&self) -> Result<(), String> {
        self.acceptor.send_replace(load(&self.cert, &self.key)?);
        Ok(())
    }
}

fn warn_of(failure: &str) {
    tracing::warn!("the old certificate stays in use: {}", printable(failure));
}

fn load(cert: &Path, key: &Path) -> Result<TlsAcceptor, String> {
    let about = |path: &Path, why: &dyn Display| format!("{}: {why}", path.display());
    let chain = pem::own_certificates(cert).map_err(|why| about(cert, &why))?;
    let private = pem::private_key(key).map_err(|why| about(key, &why))?;
    let provider = Arc::new(aws_lc_rs::default_provider());
    // The first random bytes of a process can take 0.1 s, which no handshake should wait for.
    provider.secure_random.fill(&mut [0]).expect("AWS-LC aborts if it has no entropy");
    let signer = provider.key_provider.load_private_key(private.clone_key()).ok();
    if let Some(why) = signer.and_then(|signer| pem::misplaced(&chain, &signer.public_key()?)) {
        return Err(about(cert, &why));
    }
    let own = CertifiedKey::from_der(chain, private, &provider).map_err(|error| match error {
        Error::InconsistentKeys(_) => {
            about(key, &format_args!("it is not the key of {}", cert.display()))
        }
        Error::InvalidCertificate(why) => about(cert, &format_args!("it cannot be used: {why}")),
        _ => about(key, &format_args!("it is damaged or not supported; {}", pem::SUPPORTED_KEYS)),
    })?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}
