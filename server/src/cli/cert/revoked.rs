//! Reads, extends and signs a CA's revocation list. A list only grows.

use std::collections::BTreeMap;
use std::path::Path;

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::extensions::ParsedExtension;
use x509_parser::time::ASN1Time;

use super::ledger::{Certificate, Ledger};
use super::{CA_LIFE, CRL, now, read_ca};
use crate::tls::Signature;

/// The certificates that one CA has revoked.
pub(in crate::cli) struct Revoked {
    ca: Certificate,
    /// When each serial number was revoked.
    serials: BTreeMap<Vec<u8>, ASN1Time>,
    /// The highest number of a list so far.
    number: u64,
}

impl Revoked {
    pub(in crate::cli) fn new(ledger: &Ledger) -> Self {
        Self { ca: ledger.ca.clone(), serials: BTreeMap::new(), number: 0 }
    }

    /// Adds the entries of the CA's list in `dir`, if there is one. Returns the text of the file's
    /// lists from the other CAs that `dir` trusts, as it does while a CA is replaced.
    pub(in crate::cli) fn merge(&mut self, dir: &Path) -> Result<String, String> {
        let (path, mut others) = (dir.join(CRL), String::new());
        if !path.exists() {
            return Ok(others);
        }
        let damaged =
            || format!("{}: the list is damaged; replace it with an intact copy", path.display());
        let bytes = std::fs::read(&path).map_err(|why| format!("{}: {why}", path.display()))?;
        let text = String::from_utf8_lossy(&bytes);
        if text.trim().is_empty() {
            return Err(damaged());
        }
        // The caller overwrites the file, so a list that is skipped here would be lost.
        leasehold_input::pem::revocation_lists(&path)
            .map_err(|why| format!("{} ({why})", damaged()))?;
        let (ca, trusted) = (self.ca.parsed(), Certificate::read_all(&dir.join("ca.pem"))?);
        for block in text.trim().split_inclusive("-----END X509 CRL-----") {
            let der = CertificateRevocationListDer::from_pem_slice(block.as_bytes());
            let der = der.map_err(|_| damaged())?;
            let (_, list) = x509_parser::parse_x509_crl(&der).map_err(|_| damaged())?;
            let signs =
                |ca: &Certificate| Signature::of_list(&list, ca.parsed().public_key()).is_valid();
            if signs(&self.ca) {
                let number = list.crl_number().and_then(|number| u64::try_from(number).ok());
                self.number = self.number.max(number.unwrap_or_default());
                for entry in list.iter_revoked_certificates() {
                    self.serials.insert(entry.serial().to_bytes_be(), entry.revocation_date);
                }
            } else if trusted.iter().any(signs) {
                others.extend([block.trim(), "\n"]);
            } else if list.issuer().as_raw() == ca.subject().as_raw() {
                return Err(damaged());
            }
        }
        Ok(others)
    }

    pub(in crate::cli) fn contains(&self, certificate: &Certificate) -> bool {
        self.has_serial(&certificate.parsed().serial.to_bytes_be())
    }

    pub(in crate::cli) fn has_serial(&self, serial: &[u8]) -> bool {
        self.serials.contains_key(serial)
    }

    pub(in crate::cli) fn add(&mut self, certificate: &Certificate) {
        self.add_serial(certificate.parsed().serial.to_bytes_be());
    }

    pub(in crate::cli) fn add_serial(&mut self, serial: Vec<u8>) {
        self.serials.entry(serial).or_insert_with(now);
    }

    pub(in crate::cli) fn is_empty(&self) -> bool {
        self.serials.is_empty()
    }

    /// Returns the next list in PEM format. It lasts as long as a CA, so nobody has to refresh it.
    pub(in crate::cli) fn sign(&self, ca_dir: &Path) -> Result<String, String> {
        let entries = self.serials.iter().map(|(serial, time)| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: time.to_datetime(),
            reason_code: None,
            invalidity_date: None,
        });
        let ca = self.ca.parsed();
        let key_id = ca.iter_extensions().find_map(|it| match it.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        });
        let params = CertificateRevocationListParams {
            this_update: now().to_datetime(),
            next_update: now().to_datetime() + CA_LIFE,
            crl_number: self.number.saturating_add(1).into(),
            issuing_distribution_point: None,
            revoked_certs: entries.collect(),
            key_identifier_method: key_id.map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified),
        };
        let list = params.signed_by(&read_ca(ca_dir)?).and_then(|list| list.pem());
        list.map_err(|error| format!("{}: cannot sign the list: {error}", ca_dir.display()))
    }
}
