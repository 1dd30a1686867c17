//! The keys of new certificates. An operator chooses the type for the CA, and all others follow it.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384};

/// The help text of `--key-type`.
pub(in crate::cli) const HELP: &str =
    "Key type of the CA, and so of all certificates that it signs [default: p384]";

/// The value of `--key-type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum KeyType {
    /// ECDSA with P-384
    #[value(alias = "p-384")]
    P384,
    /// ECDSA with P-256, whose handshakes take less processor time
    #[value(alias = "p-256")]
    P256,
}

/// Makes a key. Without a type, rcgen chooses.
pub(super) fn generate(key_type: Option<KeyType>) -> Result<KeyPair, String> {
    let key = match key_type {
        None => KeyPair::generate(),
        Some(KeyType::P384) => KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384),
        Some(KeyType::P256) => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256),
    };
    key.map_err(|error| error.to_string())
}

/// Makes the key of a certificate: P-256 if its CA has that, and otherwise the default.
///
/// It does not follow an operator's own CA further. An RSA key would have only 2048 bits, and OpenSSL 3.0 cannot read the
/// format in which rcgen writes an Ed25519 key.
pub(super) fn like(ca: &KeyPair) -> Result<KeyPair, String> {
    let has_p256 = ca.algorithm() == &PKCS_ECDSA_P256_SHA256;
    generate(has_p256.then_some(KeyType::P256))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ed25519_ca_gets_keys_that_openssl_can_read() {
        let ca = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        assert_eq!(like(&ca).unwrap().algorithm(), &PKCS_ECDSA_P384_SHA384);
    }
}
