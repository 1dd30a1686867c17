//! `leaseholdd cert show`: describes the certificates and revocation lists in a file.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::Path;

use leasehold_input::pem;
use leasehold_input::show::{hex, printable};
use x509_parser::asn1_rs::Tag;
use x509_parser::extensions::GeneralName;
use x509_parser::num_bigint::BigUint;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

/// The usual names of curves and of algorithms without a curve, by their object identifiers.
const KEY_TYPES: [(&str, &str); 7] = [
    ("1.2.840.10045.3.1.7", "P-256"),
    ("1.3.132.0.34", "P-384"),
    ("1.3.132.0.35", "P-521"),
    ("1.3.101.112", "Ed25519"),
    ("2.16.840.1.101.3.4.3.17", "ML-DSA-44"),
    ("2.16.840.1.101.3.4.3.18", "ML-DSA-65"),
    ("2.16.840.1.101.3.4.3.19", "ML-DSA-87"),
];

pub(super) fn show(path: &Path) -> Result<String, String> {
    let described = match certificates(path) {
        // A pipe can be read only once.
        first if !path.is_file() => first,
        Ok(certificates) => Ok(certificates + &lists(path).unwrap_or_default()),
        Err(_) if is_meant_as_list(path) => lists(path),
        Err(why) => lists(path).or(Err(why)),
    };
    let path = path.display();
    described.map(|text| format!("{path}\n{text}")).map_err(|why| format!("{path}: {why}"))
}

fn is_meant_as_list(path: &Path) -> bool {
    let bytes = leasehold_input::file::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes).contains("X509 CRL")
}

fn certificates(path: &Path) -> Result<String, String> {
    let read = pem::certificates(path)?;
    let (mut text, mut ends) = (String::new(), Vec::new());
    for der in &read {
        let parsed = x509_parser::parse_x509_certificate(der);
        let (_, certificate) = parsed.map_err(|error| format!("it is damaged: {error}"))?;
        let names = certificate.subject_alternative_name().ok().flatten();
        let names = names.iter().flat_map(|names| &names.value.general_names);
        let names: Vec<_> = names
            .filter_map(|name| match name {
                GeneralName::DNSName(name) | GeneralName::URI(name) => Some((*name).to_owned()),
                GeneralName::IPAddress(bytes) => address(bytes).map(|ip| ip.to_string()),
                _ => None,
            })
            .collect();
        let validity = certificate.validity();
        let (from, to) = (validity.not_before.to_datetime(), validity.not_after.to_datetime());
        let subject = printable(&certificate.subject().to_string()).into_owned();
        let _ = writeln!(text, "  subject: {subject}");
        if !names.is_empty() {
            let _ = writeln!(text, "  names:   {}", printable(&names.join(", ")));
        }
        let _ = writeln!(text, "  valid:   {} to {}", from.date(), to.date());
        let _ = writeln!(text, "  serial:  {}", hex(&certificate.serial.to_bytes_be()));
        let _ = writeln!(text, "  key:     {}", key_type(certificate.public_key()));
        ends.push((to, subject));
    }
    if let Some((end, subject)) = ends.iter().min().filter(|_| ends.len() > 1) {
        let _ = writeln!(text, "first to expire: {subject}, on {}", end.date());
    }
    Ok(text)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let version_4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    version_4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Names the type of a key as the manual does, or else by its object identifier.
fn key_type(key: &SubjectPublicKeyInfo<'_>) -> String {
    if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
        return format!("RSA of {} bits", BigUint::from_bytes_be(rsa.modulus).bits());
    }
    // Other parameters, such as those of a curve that is spelled out, would be misread as an identifier.
    let curve = match &key.algorithm.parameters {
        Some(parameters) if parameters.tag() == Tag::Oid => parameters.as_oid().ok(),
        _ => None,
    };
    let identifier = curve.as_ref().unwrap_or(&key.algorithm.algorithm).to_id_string();
    match KEY_TYPES.iter().find(|(known, _)| *known == identifier) {
        Some((_, name)) => (*name).to_owned(),
        None => format!("another type ({identifier})"),
    }
}

fn lists(path: &Path) -> Result<String, String> {
    let mut text = String::new();
    for der in pem::revocation_lists(path)? {
        let mut rest: &[u8] = &der;
        while !rest.is_empty() {
            let parsed = x509_parser::parse_x509_crl(rest);
            let (after, list) = parsed.map_err(|error| format!("it is damaged: {error}"))?;
            rest = after;
            let _ = writeln!(text, "  list of: {}", printable(&list.issuer().to_string()));
            if let Some(number) = list.crl_number() {
                let _ = writeln!(text, "  number:  {number}");
            }
            let _ = writeln!(text, "  issued:  {}", list.last_update().to_datetime().date());
            if let Some(due) = list.next_update() {
                let _ = writeln!(text, "  due:     {}", due.to_datetime().date());
            }
            if list.iter_revoked_certificates().next().is_none() {
                text += "  revoked: nothing\n";
            }
            for entry in list.iter_revoked_certificates() {
                let serial = hex(&entry.serial().to_bytes_be());
                let date = entry.revocation_date.to_datetime().date();
                let _ = writeln!(text, "  revoked: {serial} on {date}");
            }
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn it_shows_addresses_among_the_names() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let params = CertificateParams::new(["a.example", "10.0.0.1", "::1"].map(str::to_owned));
        let certificate = params.unwrap().self_signed(&KeyPair::generate().unwrap()).unwrap();
        std::fs::write(&file, certificate.pem()).unwrap();
        assert!(show(file.path()).unwrap().contains("names:   a.example, 10.0.0.1, ::1\n"));
    }

    #[test]
    fn it_names_the_type_of_the_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (algorithm, name) in [
            (&rcgen::PKCS_ECDSA_P256_SHA256, "P-256"),
            (&rcgen::PKCS_ECDSA_P384_SHA384, "P-384"),
            (&rcgen::PKCS_ECDSA_P521_SHA512, "P-521"),
            (&rcgen::PKCS_ED25519, "Ed25519"),
            (&rcgen::PKCS_ML_DSA_44, "ML-DSA-44"),
            (&rcgen::PKCS_ML_DSA_65, "ML-DSA-65"),
            (&rcgen::PKCS_ML_DSA_87, "ML-DSA-87"),
            (&rcgen::PKCS_RSA_SHA256, "RSA of 2048 bits"),
        ] {
            let key = KeyPair::generate_for(algorithm).unwrap();
            let certificate = CertificateParams::default().self_signed(&key).unwrap();
            std::fs::write(&file, certificate.pem()).unwrap();
            let shown = show(file.path()).unwrap();
            assert!(shown.contains(&format!("  key:     {name}\n")), "{shown}");
        }
    }
}
