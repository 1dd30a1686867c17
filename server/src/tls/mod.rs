//! TLS for both ports of a node: TLS 1.3 only, without resumption.
//!
//! Owns everything that knows rustls. A certificate names a role, never an address: a node has the DNS
//! names `node.leasehold` and `node.CLUSTER.leasehold`, a client one URI. Clients and nodes expect a
//! node's name whatever address they dial.
//!
//! Nodes accept each other only with a node's certificate of their cluster, and prove the cluster secret
//! as well. Clients need a certificate of the same authority. While TLS is `optional`, both ports also
//! accept connections without it, so that a running cluster can change over one node at a time.
//!
//! Invariants: new keys replace the old ones together or not at all; a connection keeps those with which
//! it was made, but ends when a new one with the other side's certificate would be refused.
//!
//! Resumption would still pay for the key exchange, need shared ticket keys, and skip the check of a
//! certificate's expiry and CA. `remembered` saves some of the work instead.

mod chain;
mod credentials;
mod follow;
mod net;
mod presented;
mod remembered;
mod replaced;
mod revoked;
mod signature;
mod stream;
mod turns;
mod verifier;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use leasehold_input::pem::{self, SAME_NAME, SUPPORTED_KEYS};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{AlertDescription, CertificateError, Error};

use self::credentials::Credentials;
use self::presented::InUse;

pub(crate) use self::credentials::check_private;
pub use self::credentials::{CredentialsError, Expiry, Files, node_names};
pub use self::follow::Follower;
pub use self::net::{NodeNet, Reader, Writer, adopt};
pub use self::presented::{Lapse, Presented};
pub use self::revoked::{ListSummary, NODE_SUBJECT, Revocations, RevokedBy};
pub use self::signature::Signature;

/// Whether connections are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// None is.
    Off,
    /// Those of clients and nodes that can.
    Optional,
    /// All are.
    On,
}

/// A node's keys, shared by its cores.
#[derive(Clone, Debug)]
pub struct Tls {
    files: Files,
    cluster: String,
    optional: bool,
    current: Current<Credentials>,
    /// What the cluster's policy has revoked. It counts in addition to `tls-crl`.
    policy: Current<Revocations>,
    in_use: Arc<InUse>,
}

/// A value that all threads share, and that is only ever replaced.
#[derive(Debug)]
struct Current<T>(Arc<Mutex<Arc<T>>>);

impl<T> Current<T> {
    fn new(value: T) -> Self {
        Self(Arc::new(Mutex::new(Arc::new(value))))
    }

    fn get(&self) -> Arc<T> {
        // A poisoned lock holds a whole `Arc` all the same.
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the former value, which takes too long to free for a core to wait.
    fn replace(&self, value: T) -> Arc<T> {
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut current, Arc::new(value))
    }
}

impl<T> Clone for Current<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl Tls {
    /// Reads the keys of a node of `cluster`.
    pub fn open(
        files: &Files,
        cluster: &str,
        optional: bool,
    ) -> Result<Self, Vec<CredentialsError>> {
        let policy = Current::new(Revocations::default());
        let current = Current::new(Credentials::load(files, cluster, &policy)?);
        let (files, cluster) = (files.clone(), cluster.to_owned());
        Ok(Self { files, cluster, optional, current, policy, in_use: Arc::default() })
    }

    /// Returns a handle to the same keys whose `reload` reads the revocation lists from `crl`.
    #[must_use]
    pub fn with_crl(&self, crl: Option<PathBuf>) -> Self {
        Self { files: Files { crl, ..self.files.clone() }, ..self.clone() }
    }

    /// Returns the files that `reload` reads.
    pub const fn files(&self) -> &Files {
        &self.files
    }

    /// Reads the files again. Later handshakes use what they contain now; if they cannot be used, what
    /// was valid before. Unless an operator `has_asked`, the CAs must accept the certificate in use:
    /// otherwise the files of another cluster would cut this node off from all its clients.
    pub fn reload(&self, has_asked: bool) -> Result<(), String> {
        let loaded =
            Credentials::load(&self.files, &self.cluster, &self.policy).and_then(|mut next| {
                let present = self.current();
                let of = |key| move |what| vec![CredentialsError { key, what }];
                if !has_asked && !next.knows_issuer_of(&present.chain) {
                    let path = self.files.ca.display();
                    return Err(of("tls-ca")(format!(
                        "{path} lacks the CA of the certificate in use, so these may be another \
                     cluster's files; put the right ones back, or reload the node to accept them"
                    )));
                }
                self.check_against_policy(&next).map_err(|problem| vec![problem])?;
                next.revocations.check_replaces(&present.revocations).map_err(of("tls-crl"))?;
                next.replaced =
                    present.replaced.after(&present.cas, &next.cas).map_err(of("tls-ca"))?;
                Ok(next)
            });
        let credentials = loaded.map_err(|problems| {
            let problems: Vec<_> = problems.iter().map(ToString::to_string).collect();
            format!("the certificates were not replaced: {}", problems.join("; "))
        })?;
        let revocations = Arc::clone(&credentials.revocations);
        self.current.replace(credentials);
        self.in_use.review(&revocations);
        tracing::info!(revoked = revocations.count(), "the certificates were replaced");
        Ok(())
    }

    /// Ends the connections whose certificates have expired at `now`, or whose CA has left `tls-ca`.
    /// Returns whether there were any. It may take long.
    pub fn verify_connections(&self, now: UnixTime) -> bool {
        self.in_use.verify(&self.current(), now)
    }

    /// Fails if the cluster's policy revokes this node's own chain.
    pub fn check_own_chain(&self) -> Result<(), CredentialsError> {
        self.check_against_policy(&self.current())
    }

    fn check_against_policy(&self, credentials: &Credentials) -> Result<(), CredentialsError> {
        if !self.policy.get().affect(&credentials.chain) {
            return Ok(());
        }
        let what = format!(
            "{}: the access policy revokes the certificate; `leaseholdd node renew ID` or \
             `leaseholdd cert create-node` makes a new one",
            self.files.cert.display()
        );
        Err(CredentialsError { key: "tls-cert", what })
    }

    /// Refuses the certificates that the cluster's policy has revoked, also on open connections.
    pub fn enforce(&self, revoked: Revocations) {
        self.policy.replace(revoked);
        self.in_use.review(&self.policy.get());
    }

    /// Returns what `tls-crl` has revoked.
    pub fn revoked_by_files(&self) -> Vec<RevokedBy> {
        self.current().revocations.export()
    }

    /// Returns what lists in DER revoke. Fails unless this node's CAs have signed them.
    pub fn read_lists(&self, lists: &[Vec<u8>]) -> Result<Vec<RevokedBy>, String> {
        let Credentials { cas, chain, .. } = &*self.current();
        let mut revocations = Revocations::new(cas.iter().chain(chain));
        revocations.read(lists)?;
        revocations.inherit(cas);
        Ok(revocations.export())
    }

    /// Returns this node's certificates in DER.
    pub fn chain(&self) -> Vec<Vec<u8>> {
        self.current().chain.iter().map(|der| der.to_vec()).collect()
    }

    /// When the first certificate of this node's chain expires, the CA's included.
    pub fn expiry(&self) -> Expiry {
        self.current().expiry.clone()
    }

    /// Returns what the lists of `tls-crl` revoke beyond the policy, for the comparison of nodes.
    pub fn lists(&self) -> ListSummary {
        self.current().revocations.summary(&self.policy.get())
    }

    /// Returns a sentence for each CA whose revocation list is outdated or absent.
    pub fn warnings(&self) -> Vec<String> {
        self.current().revocations.warnings()
    }

    /// Checks the other side's certificates against the revocation lists, now and at every reload.
    fn track(&self, chain: Vec<CertificateDer<'static>>, accepted_by: u64) -> Arc<Presented> {
        // In this order, a concurrent reload either finds the chain or has installed its lists.
        let presented = self.in_use.add(chain, accepted_by);
        presented.review(&self.current().revocations);
        presented.review(&self.policy.get());
        presented
    }

    fn current(&self) -> Arc<Credentials> {
        self.current.get()
    }
}

/// Whose certificate is revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Revoked {
    /// The other side's.
    #[error("the other side's certificate is listed in tls-crl or in the cluster's policy")]
    Peer,
    /// This node's.
    #[error("the other side refuses this node's certificate: it is revoked")]
    Own,
}

impl Revoked {
    /// Returns the revocation that has caused a stream's error.
    pub fn of(error: &std::io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}

/// Returns the cause of a stream's error.
fn cause(error: &Error) -> Box<dyn std::error::Error + Send + Sync> {
    match error {
        Error::InvalidCertificate(CertificateError::Revoked) => Revoked::Peer.into(),
        Error::AlertReceived(AlertDescription::CertificateRevoked) => Revoked::Own.into(),
        error => explain(error).into(),
    }
}

/// Says what went wrong in a handshake, in the words of the configuration.
fn explain(error: &Error) -> String {
    let refused = "the other side refuses this node's certificate";
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "the other side's certificate is not signed by a CA of tls-ca".to_owned()
        }
        Error::InvalidCertificate(CertificateError::BadSignature) => {
            format!("the other side's certificate is not signed by a CA of tls-ca; {SAME_NAME}")
        }
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => format!(
            "the other side's certificate has expired, or one between it and the CA: it ended at {}",
            pem::date(*not_after)
        ),
        Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
            format!(
                "the other side's certificate is not valid before {}, or one between it and the CA; \
             compare this clock with its issuer's",
                pem::date(*not_before)
            )
        }
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => "the other side's certificate is not that of a node of this cluster".to_owned(),
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => format!("the other side's certificate has an unsupported signature; {SUPPORTED_KEYS}"),
        Error::NoCertificatesPresented => "the other side has no certificate".to_owned(),
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            format!("{refused}: it is not signed by a CA that the other side knows")
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            format!("{refused}: it has expired or is not valid yet, or one between it and the CA")
        }
        Error::AlertReceived(AlertDescription::BadCertificate) => refused.to_owned(),
        Error::AlertReceived(AlertDescription::DecryptError) => {
            format!(
                "{refused}: it cannot verify the signature; {SAME_NAME}; if not: {SUPPORTED_KEYS}"
            )
        }
        error => format!("TLS: {error}"),
    }
}
