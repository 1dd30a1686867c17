//! Says why a node's own certificates would be refused. rustls names the fault, but not which
//! certificate of the file has it.

use std::fmt::Write as _;

use leasehold_input::{pem, show};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error};
use x509_parser::prelude::X509Certificate;
use x509_parser::time::ASN1Time;

/// Begins the name of each CA that `leaseholdd` creates.
const OWN_CA: &str = "CN=Leasehold CA";

/// Explains why `chain` was not accepted for `name`.
pub(super) fn explain(
    error: &Error,
    chain: &[CertificateDer<'_>],
    name: &ServerName<'_>,
    cluster: &str,
) -> String {
    let parsed = chain.iter().map_while(|der| x509_parser::parse_x509_certificate(der).ok());
    let chain = Chain(parsed.map(|(_, certificate)| certificate).collect());
    let Error::InvalidCertificate(why) = error else {
        return format!("the certificate cannot be used: {error}");
    };
    let mut text = match why {
        CertificateError::UnknownIssuer => return chain.unsigned(),
        CertificateError::BadSignature => {
            return format!("{}; {}", chain.unsigned(), pem::SAME_NAME);
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            return format!(
                "{} is not valid yet: it begins at {}; compare this clock with its issuer's",
                chain.name(|it| is_at(it.validity().not_before, *not_before)),
                pem::date(*not_before)
            );
        }
        CertificateError::ExpiredContext { not_after, .. } => format!(
            "{} has expired: it ended at {}",
            chain.name(|it| is_at(it.validity().not_after, *not_after)),
            pem::date(*not_after)
        ),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!(
                "{} does not have the name {}, which belongs to cluster = {cluster:?}",
                chain.name(|_| true),
                name.to_str()
            )
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            format!("{} must serve for both servers and clients", chain.name(lacks_a_usage))
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("the certificate's signature cannot be verified; {}", pem::SUPPORTED_KEYS)
        }
        _ if chain.0.first().is_some_and(|first| first.is_ca()) => {
            let first = chain.name(|_| true);
            return format!("{first} is that of a CA; the node's own must come first");
        }
        _ => format!("the certificate cannot be used: {error}"),
    };
    // That command is no remedy for the certificates of a company's CA.
    if chain.0.first().is_some_and(|own| own.issuer().to_string().starts_with(OWN_CA)) {
        let _ = write!(text, "; `leaseholdd cert create-node --cluster {cluster}` makes a new one");
    }
    text
}

/// The certificates of `tls-cert`, in the order of the file.
struct Chain<'a>(Vec<X509Certificate<'a>>);

impl Chain<'_> {
    /// Returns the words for the first certificate that is at fault.
    fn name(&self, is_at_fault: impl Fn(&X509Certificate<'_>) -> bool) -> String {
        match self.0.iter().position(is_at_fault) {
            Some(index) if self.0.len() > 1 => format!(
                "certificate {} of {} (\"{}\")",
                index + 1,
                self.0.len(),
                show::printable(&self.0[index].subject().to_string())
            ),
            _ => "the certificate".to_owned(),
        }
    }

    /// Names the issuer at which the way from the node's certificate to a CA ends.
    fn unsigned(&self) -> String {
        let text = "the certificate is not signed by a CA of tls-ca";
        let lacks_issuer = |it: &&X509Certificate<'_>| {
            !self.0.iter().any(|other| other != *it && other.subject() == it.issuer())
        };
        match self.0.iter().find(lacks_issuer) {
            Some(last) => {
                format!(
                    "{text}: its chain ends at \"{}\"",
                    show::printable(&last.issuer().to_string())
                )
            }
            None => text.to_owned(),
        }
    }
}

fn is_at(time: ASN1Time, other: UnixTime) -> bool {
    time.timestamp() == other.as_secs().cast_signed()
}

fn lacks_a_usage(certificate: &X509Certificate<'_>) -> bool {
    let usage = certificate.extended_key_usage().ok().flatten();
    usage.is_some_and(|usage| !(usage.value.server_auth && usage.value.client_auth))
}
