//! Verifies the signatures of certificates and revocation lists outside a handshake.
//!
//! Invariant: every algorithm that a handshake accepts can be verified here. Otherwise a CA could issue
//! certificates that it cannot revoke.

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use webpki::RawPublicKeyEntity;
use x509_parser::asn1_rs::{BitString, Oid};
use x509_parser::error::X509Error;
use x509_parser::prelude::{
    AlgorithmIdentifier, CertificateRevocationList, FromDer as _, SubjectPublicKeyInfo,
    X509Certificate,
};
use x509_parser::verify::verify_signature;

/// Whether a key has made a signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signature {
    /// The key has made the signature.
    Valid,
    /// The key has not made the signature.
    Invalid,
    /// No known algorithm fits both the key and the signature.
    Unsupported,
}

impl Signature {
    /// Verifies a certificate with the key of a CA.
    pub fn of(certificate: &X509Certificate<'_>, key: &SubjectPublicKeyInfo<'_>) -> Self {
        let signed = certificate.tbs_certificate.as_ref();
        Self::verify(key, &certificate.signature_algorithm, &certificate.signature_value, signed)
    }

    /// Verifies a revocation list with the key of a CA.
    pub fn of_list(list: &CertificateRevocationList<'_>, key: &SubjectPublicKeyInfo<'_>) -> Self {
        let signed = list.tbs_cert_list.as_ref();
        Self::verify(key, &list.signature_algorithm, &list.signature_value, signed)
    }

    /// Whether the key has certainly made the signature.
    pub fn is_valid(self) -> bool {
        self == Self::Valid
    }

    /// Tries x509-parser first, because rustls lacks RSA with SHA-1, which older CAs use for their lists.
    fn verify(
        key: &SubjectPublicKeyInfo<'_>,
        algorithm: &AlgorithmIdentifier<'_>,
        signature: &BitString<'_>,
        signed: &[u8],
    ) -> Self {
        match verify_signature(key, algorithm, signature, signed) {
            Ok(()) => Self::Valid,
            Err(X509Error::SignatureVerificationError) => Self::Invalid,
            Err(_) => Self::as_in_handshakes(key, &algorithm.algorithm, &signature.data, signed),
        }
    }

    fn as_in_handshakes(
        key: &SubjectPublicKeyInfo<'_>,
        algorithm: &Oid<'_>,
        signature: &[u8],
        signed: &[u8],
    ) -> Self {
        let key = SubjectPublicKeyInfoDer::from(key.raw);
        let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return Self::Unsupported };
        let known = aws_lc_rs::default_provider().signature_verification_algorithms.all;
        // With ECDSA, several algorithms have the same identifier, and the key's curve decides.
        for candidate in known.iter().filter(|candidate| has_identifier(**candidate, algorithm)) {
            match key.verify_signature(*candidate, signed, signature) {
                Ok(()) => return Self::Valid,
                Err(webpki::Error::InvalidSignatureForPublicKey) => return Self::Invalid,
                Err(_) => {}
            }
        }
        Self::Unsupported
    }
}

/// Never true for an algorithm with parameters. Only RSA has parameters, and x509-parser verifies RSA.
fn has_identifier(candidate: &dyn SignatureVerificationAlgorithm, identifier: &Oid<'_>) -> bool {
    Oid::from_der(&candidate.signature_alg_id())
        .is_ok_and(|(parameters, own)| parameters.is_empty() && own == *identifier)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};
    use x509_parser::parse_x509_certificate;

    use super::*;

    #[test]
    fn only_the_signers_key_is_valid_with_any_algorithm() {
        for algorithm in [
            &rcgen::PKCS_ECDSA_P256_SHA256,
            &rcgen::PKCS_ECDSA_P384_SHA384,
            &rcgen::PKCS_ECDSA_P521_SHA256,
            &rcgen::PKCS_ECDSA_P521_SHA384,
            &rcgen::PKCS_ECDSA_P521_SHA512,
            &rcgen::PKCS_ED25519,
            &rcgen::PKCS_ML_DSA_44,
            &rcgen::PKCS_ML_DSA_65,
            &rcgen::PKCS_ML_DSA_87,
        ] {
            let self_signed = || {
                let key = KeyPair::generate_for(algorithm).unwrap();
                CertificateParams::default().self_signed(&key).unwrap()
            };
            let own = self_signed();
            let other = self_signed();
            let (_, own) = parse_x509_certificate(own.der()).unwrap();
            let (_, other) = parse_x509_certificate(other.der()).unwrap();
            assert_eq!(Signature::of(&own, own.public_key()), Signature::Valid, "{algorithm:?}");
            assert_eq!(
                Signature::of(&own, other.public_key()),
                Signature::Invalid,
                "{algorithm:?}"
            );
        }
    }
}
