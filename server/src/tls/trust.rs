//! Names CAs, so that a node can tell from a peer's settings whether that peer would accept its chain.

use rustls::pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::X509Certificate;

use crate::admin::TRUSTED_CA;

/// Returns the name of each CA. It covers the key, because a CA's successor may have the same subject.
pub(super) fn names(cas: &[CertificateDer<'_>]) -> Vec<String> {
    parse(cas).map(|ca| name(ca.subject().as_raw(), Some(&ca))).collect()
}

/// Returns the names of the CAs that have signed a certificate of the chain. If a CA's certificate is
/// in neither file, its key is unknown, and the name ends after the subject.
pub(super) fn issuers(chain: &[CertificateDer<'_>], cas: &[CertificateDer<'_>]) -> Vec<String> {
    let issuer = |certificate: X509Certificate<'_>| {
        let subject = certificate.issuer().as_raw();
        let signer = parse(cas).chain(parse(chain)).find(|ca| {
            ca.subject().as_raw() == subject
                && certificate.verify_signature(Some(ca.public_key())).is_ok()
        });
        name(subject, signer.as_ref())
    };
    parse(chain).map(issuer).collect()
}

fn name(subject: &[u8], ca: Option<&X509Certificate<'_>>) -> String {
    // Every probe carries these names, and 64 bits tell honest CAs apart.
    let digits = |bytes: &[u8]| data_encoding::HEXLOWER.encode(&Sha256::digest(bytes)[..8]);
    let key = ca.map(|ca| digits(ca.public_key().raw)).unwrap_or_default();
    format!("{TRUSTED_CA}{}/{key}", digits(subject))
}

fn parse<'a>(all: &'a [CertificateDer<'_>]) -> impl Iterator<Item = X509Certificate<'a>> {
    all.iter().filter_map(|der| Some(x509_parser::parse_x509_certificate(der).ok()?.1))
}
