//! The certificates of open connections, so that a new revocation list reaches them.
//!
//! The reloading thread compares them with the list. A connection only reads a flag.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rustls::pki_types::CertificateDer;

use super::revoked::Revocations;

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
    revoked: AtomicBool,
}

impl Presented {
    fn new(chain: Vec<CertificateDer<'static>>) -> Self {
        let parse = |der| x509_parser::parse_x509_certificate(der).ok().map(|(_, it)| it);
        let parsed: Vec<_> = chain.iter().map_while(|der| parse(der)).collect();
        let (serial, not_before) = parsed.first().map_or((String::new(), i64::MIN), |it| {
            let digits = 2 * it.serial.to_bytes_be().len();
            (format!("{:0digits$x}", it.serial), it.validity().not_before.timestamp())
        });
        let ends = parsed.into_iter().map(|it| it.validity().not_after.timestamp());
        let not_after = ends.min().unwrap_or(i64::MAX);
        Self { serial, not_before, not_after, chain, revoked: false.into() }
    }

    /// Reads certificates in DER that another node has passed on.
    pub fn of(chain: &[Vec<u8>]) -> Self {
        Self::new(chain.iter().cloned().map(CertificateDer::from).collect())
    }

    /// Returns the certificates in DER.
    pub fn chain(&self) -> Vec<Vec<u8>> {
        self.chain.iter().map(|der| der.to_vec()).collect()
    }

    /// Returns whether these revocations name it, or a certificate between it and the CA.
    pub fn is_among(&self, revocations: &Revocations) -> bool {
        revocations.affect(&self.chain)
    }

    /// Returns whether a revocation list has named it, or a certificate between it and the CA.
    pub fn is_revoked(&self) -> bool {
        self.revoked.load(Ordering::Relaxed)
    }

    pub(super) fn review(&self, revocations: &Revocations) {
        self.revoked.fetch_or(self.is_among(revocations), Ordering::Relaxed);
    }
}

/// The presented certificates of all cores.
#[derive(Debug, Default)]
pub(super) struct InUse(Mutex<Vec<Weak<Presented>>>);

impl InUse {
    /// Includes a chain in every `review` until the result is dropped.
    pub(super) fn add(&self, chain: Vec<CertificateDer<'static>>) -> Arc<Presented> {
        let presented = Arc::new(Presented::new(chain));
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
        // A copy, so that no core waits for the checks.
        let all = self.lock().clone();
        all.iter().filter_map(Weak::upgrade).for_each(|presented| presented.review(revocations));
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Weak<Presented>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
