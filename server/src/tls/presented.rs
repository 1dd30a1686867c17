//! The certificates of open connections, so that a connection ends when a new one would be refused.
//!
//! The reloading thread checks them. A connection only reads the verdict.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};

use super::credentials::Credentials;
use super::revoked::Revocations;

/// Why a certificate that a handshake has accepted is not valid any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lapse {
    /// A list or the policy names it, or a certificate between it and the CA.
    #[error("is revoked")]
    Revoked,
    /// The validity of a certificate in its chain has ended.
    #[error("has expired, or one between it and the CA")]
    Expired,
    /// Its CA has left `tls-ca`.
    #[error("is no longer signed by a CA of tls-ca")]
    Untrusted,
}

/// The certificate that the other side of a connection has presented.
#[derive(Debug)]
pub struct Presented {
    /// Its serial number, as `leaseholdd cert show` prints it.
    pub serial: String,
    /// The start of its validity, in seconds after 1970.
    pub not_before: i64,
    /// The first end of a validity in its chain, in seconds after 1970.
    pub not_after: i64,
    chain: Vec<CertificateDer<'static>>,
    /// `Credentials::cas_digest` of the CAs that have last accepted the chain.
    accepted_by: AtomicU64,
    lapse: OnceLock<Lapse>,
}

impl Presented {
    fn new(chain: Vec<CertificateDer<'static>>, accepted_by: u64) -> Self {
        let parse = |der| x509_parser::parse_x509_certificate(der).ok().map(|(_, it)| it);
        let parsed: Vec<_> = chain.iter().map_while(|der| parse(der)).collect();
        let (serial, not_before) = parsed.first().map_or((String::new(), i64::MIN), |it| {
            let digits = 2 * it.serial.to_bytes_be().len();
            (format!("{:0digits$x}", it.serial), it.validity().not_before.timestamp())
        });
        let ends = parsed.into_iter().map(|it| it.validity().not_after.timestamp());
        let not_after = ends.min().unwrap_or(i64::MAX);
        Self {
            serial,
            not_before,
            not_after,
            chain,
            accepted_by: accepted_by.into(),
            lapse: OnceLock::new(),
        }
    }

    /// Reads certificates in DER that another node has passed on.
    pub fn of(chain: &[Vec<u8>]) -> Self {
        Self::new(chain.iter().cloned().map(CertificateDer::from).collect(), 0)
    }

    /// Returns the certificates in DER.
    pub fn chain(&self) -> Vec<Vec<u8>> {
        self.chain.iter().map(|der| der.to_vec()).collect()
    }

    /// Returns whether these revocations name it, or a certificate between it and the CA.
    pub fn is_among(&self, revocations: &Revocations) -> bool {
        revocations.affect(&self.chain)
    }

    /// Returns why it is not valid any more. That is final: its owner must connect again.
    pub fn lapse(&self) -> Option<Lapse> {
        self.lapse.get().copied()
    }

    pub(super) fn review(&self, revocations: &Revocations) {
        if self.is_among(revocations) {
            self.lapse.get_or_init(|| Lapse::Revoked);
        }
    }

    /// Whether a handshake might judge it differently now. An expired certificate in the chain may be
    /// one that the path to the CA does not need, so only a verification can tell.
    fn is_in_doubt(&self, credentials: &Credentials, now: UnixTime) -> bool {
        let have_cas_changed = self.accepted_by.load(Ordering::Relaxed) != credentials.cas_digest;
        let may_have_expired = self.not_after < now.as_secs().cast_signed();
        self.lapse().is_none() && (have_cas_changed || may_have_expired)
    }

    fn verify(&self, credentials: &Credentials, now: UnixTime) -> Option<Lapse> {
        let (own, between) = self.chain.split_first()?;
        match credentials.verifier.verify_client_cert(own, between, now).err()? {
            Error::InvalidCertificate(
                CertificateError::Expired | CertificateError::ExpiredContext { .. },
            ) => Some(Lapse::Expired),
            _ => Some(Lapse::Untrusted),
        }
    }
}

/// The presented certificates of all cores.
#[derive(Debug, Default)]
pub(super) struct InUse(Mutex<Vec<Weak<Presented>>>);

impl InUse {
    /// Includes a chain in every `review` until the result is dropped.
    pub(super) fn add(
        &self,
        chain: Vec<CertificateDer<'static>>,
        accepted_by: u64,
    ) -> Arc<Presented> {
        let presented = Arc::new(Presented::new(chain, accepted_by));
        let mut all = self.lock();
        if all.len() == all.capacity() {
            all.retain(|known| known.strong_count() > 0);
            // As many additions pass before the next sweep.
            let open = all.len();
            all.reserve(open);
        }
        all.push(Arc::downgrade(&presented));
        presented
    }

    /// Marks the certificates that are revoked.
    pub(super) fn review(&self, revocations: &Revocations) {
        for presented in self.all() {
            presented.review(revocations);
        }
    }

    /// Marks the certificates that have expired, or whose CA is not trusted any more. Returns whether
    /// it has found one.
    pub(super) fn verify(&self, credentials: &Credentials, now: UnixTime) -> bool {
        let mut doubtful = self.all();
        doubtful.retain(|presented| presented.is_in_doubt(credentials, now));
        // Thousands of connections may share a certificate, and a signature takes a millisecond.
        let mut verdicts = BTreeMap::new();
        for presented in &doubtful {
            let verdict = verdicts.entry(presented.chain());
            match *verdict.or_insert_with(|| presented.verify(credentials, now)) {
                Some(lapse) => _ = presented.lapse.set(lapse),
                None => presented.accepted_by.store(credentials.cas_digest, Ordering::Relaxed),
            }
        }
        verdicts.values().any(Option::is_some)
    }

    /// Returns a copy, so that no core waits for the checks.
    fn all(&self) -> Vec<Arc<Presented>> {
        let all = self.lock().clone();
        all.iter().filter_map(Weak::upgrade).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Weak<Presented>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
