//! Certificate revocation lists, read from the file of `tls-crl`.
//!
//! rustls can check lists too. But it verifies a list's signature only during handshakes, so a foreign
//! list would lock everybody out, and it rejects the version 1 lists that openssl writes by default.
//!
//! Invariants: every list in use is signed by a trusted CA; a list stays in force after its next update
//! was due; while the node runs, only a newer list of the same CA takes a revocation back.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use leasehold_input::{pem, show};
use rustls::pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use x509_parser::error::X509Error;
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT;
use x509_parser::prelude::{
    ASN1Time, CertificateRevocationList, FromDer as _, RevokedCertificate, SubjectPublicKeyInfo,
    X509Certificate,
};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

/// What each trusted CA has revoked.
#[derive(Debug)]
pub(super) struct Revocations(BTreeMap<Authority, Revoked>);

/// What nodes compare of their revocation lists.
#[derive(Clone, Copy, Debug)]
pub struct ListSummary {
    /// Number of revoked certificates.
    pub count: usize,
    /// Equal if the same certificates are revoked.
    pub digest: u64,
    /// The sum of the lists' numbers, and the latest time of issue; `None` without a list.
    pub version: Option<(u64, u64)>,
}

/// A CA, in DER. Its successor may have the same name, and use the same serial numbers.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Authority {
    name: Vec<u8>,
    key: Vec<u8>,
}

/// The lists of one CA, taken together.
#[derive(Debug)]
struct Revoked {
    /// The CA's name, for messages.
    subject: String,
    serials: BTreeSet<BigUint>,
    /// The CA itself is revoked, and with it all that it has issued.
    all: bool,
    /// `None` if the CA has no list.
    newest: Option<Edition>,
}

/// Orders the lists of one CA from old to new.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Edition {
    number: Option<BigUint>,
    issued: ASN1Time,
    next_update: Option<ASN1Time>,
}

impl Authority {
    fn of(ca: &X509Certificate<'_>) -> Self {
        Self { name: ca.subject().as_raw().to_vec(), key: ca.public_key().raw.to_vec() }
    }

    /// Returns whether `verify` accepts this CA's key.
    fn has_signed(&self, verify: impl FnOnce(&SubjectPublicKeyInfo<'_>) -> bool) -> bool {
        SubjectPublicKeyInfo::from_der(&self.key).is_ok_and(|(_, key)| verify(&key))
    }
}

impl Revocations {
    /// Nothing is revoked yet. The CAs among the `trusted` certificates may sign lists.
    pub(super) fn new<'a>(trusted: impl Iterator<Item = &'a CertificateDer<'static>>) -> Self {
        let parsed = trusted.filter_map(|der| parse_x509_certificate(der).ok());
        let cas = parsed.filter(|(_, it)| it.is_ca()).map(|(_, ca)| {
            let subject = show::printable(&ca.subject().to_string()).into_owned();
            (
                Authority::of(&ca),
                Revoked { subject, serials: BTreeSet::new(), all: false, newest: None },
            )
        });
        Self(cas.collect())
    }

    /// Adds all lists of a file.
    pub(super) fn read(&mut self, path: &Path) -> Result<(), String> {
        for der in pem::revocation_lists(path)? {
            let mut rest: &[u8] = &der;
            loop {
                let (after, list) = parse_x509_crl(rest)
                    .map_err(|_| "the file is damaged, or is not a revocation list")?;
                self.add(&list)?;
                rest = after;
                if rest.is_empty() {
                    break;
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, list: &CertificateRevocationList<'_>) -> Result<(), String> {
        let issuer = list.issuer().to_string();
        let issuer = show::printable(&issuer);
        let signer = self.0.iter_mut().find(|(ca, _)| {
            ca.name == list.issuer().as_raw()
                && ca.has_signed(|key| list.verify_signature(key).is_ok())
        });
        let Some((_, revoked)) = signer else {
            return Err(format!(
                "the list of \"{issuer}\" is not signed by a CA of tls-ca; it is damaged, or \
                 belongs to another cluster or a former CA; install the present CA's crl.pem, or \
                 add the intermediate CA that signed the list to tls-ca"
            ));
        };
        let of_entries = list.iter_revoked_certificates().flat_map(RevokedCertificate::extensions);
        let mut extensions = list.extensions().iter().chain(of_entries);
        if extensions.any(|it| it.critical && it.oid != OID_X509_EXT_ISSUER_DISTRIBUTION_POINT) {
            return Err(format!(
                "the list of \"{issuer}\" has an unsupported critical extension; give the CA's \
                 complete list, not a delta or an indirect list"
            ));
        }
        revoked.serials.extend(list.iter_revoked_certificates().map(|it| it.serial().clone()));
        let edition = Edition {
            number: list.crl_number().cloned(),
            issued: list.last_update(),
            next_update: list.next_update(),
        };
        revoked.newest = revoked.newest.take().max(Some(edition));
        Ok(())
    }

    /// Extends the revocation of a CA in `tls-ca` to its certificates, whose chains can omit that CA.
    pub(super) fn inherit(&mut self, cas: &[CertificateDer<'_>]) {
        let mut cas: Vec<_> = cas.iter().flat_map(|der| parse_x509_certificate(der)).collect();
        while let Some(at) = cas.iter().position(|(_, ca)| self.has(ca)) {
            let ca = Authority::of(&cas.swap_remove(at).1);
            self.0.entry(ca).and_modify(|revoked| revoked.all = true);
        }
    }

    /// Returns the number of revoked certificates.
    pub(super) fn count(&self) -> usize {
        self.0.values().map(|revoked| revoked.serials.len()).sum()
    }

    pub(super) fn summary(&self) -> ListSummary {
        let (mut hash, mut version) = (Sha256::new(), None);
        for (ca, revoked) in &self.0 {
            for serial in &revoked.serials {
                hash.update(&ca.key);
                hash.update(serial.to_bytes_be());
            }
            if let Some(Edition { number, issued, .. }) = &revoked.newest {
                let (sum, latest): (u64, u64) = version.unwrap_or_default();
                let number = number.as_ref().map_or(0, |it| it.try_into().unwrap_or(u64::MAX));
                let issued = issued.timestamp().max(0).cast_unsigned();
                version = Some((sum.saturating_add(number), latest.max(issued)));
            }
        }
        let digest = u64::from_be_bytes(*hash.finalize().first_chunk().expect("it is longer"));
        ListSummary { count: self.count(), digest, version }
    }

    /// Returns whether a certificate of the chain is revoked. One that cannot be parsed might be.
    pub(super) fn affect(&self, chain: &[CertificateDer<'_>]) -> bool {
        let is_clear = |der: &[u8]| parse_x509_certificate(der).is_ok_and(|(_, it)| !self.has(&it));
        self.count() > 0 && !chain.iter().all(|der| is_clear(der))
    }

    fn has(&self, certificate: &X509Certificate<'_>) -> bool {
        let name = certificate.issuer().as_raw();
        self.0.iter().any(|(ca, revoked)| {
            ca.name == name
                && (revoked.all || revoked.serials.contains(&certificate.serial))
                && ca.has_signed(|key| {
                    let verified = certificate.verify_signature(Some(key));
                    verified != Err(X509Error::SignatureVerificationError)
                })
        })
    }

    /// Fails if a certificate would be accepted again because its CA's list is older or is gone.
    pub(super) fn check_replaces(&self, former: &Self) -> Result<(), String> {
        for (ca, now) in &self.0 {
            let Some(before) = former.0.get(ca) else { continue };
            if now.newest <= before.newest && !now.serials.is_superset(&before.serials) {
                let state = if now.newest.is_some() { "older than the one in use" } else { "gone" };
                return Err(format!(
                    "the list of \"{}\" is {state}, so revoked certificates would work again; \
                     install the CA's newest list",
                    now.subject
                ));
            }
        }
        Ok(())
    }

    /// Returns a sentence for each CA whose list is outdated or absent.
    pub(super) fn warnings(&self) -> Vec<String> {
        let has_lists = self.0.values().any(|revoked| revoked.newest.is_some());
        let warning = |Revoked { subject, newest, .. }: &Revoked| match newest {
            None if has_lists => Some(format!(
                "tls-crl: the file has no list of \"{subject}\", so all certificates of that CA \
                 are accepted"
            )),
            Some(Edition { next_update: Some(due), .. }) if *due < ASN1Time::now() => {
                Some(format!(
                    "tls-crl: the list of \"{subject}\" has been outdated since {}; it stays in \
                     force until you install a newer one",
                    due.to_datetime().date()
                ))
            }
            _ => None,
        };
        self.0.values().filter_map(warning).collect()
    }
}
