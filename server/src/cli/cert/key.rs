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

/// Makes the key of a CA. Without a type, rcgen chooses.
pub(super) fn for_ca(key_type: Option<KeyType>) -> Result<KeyPair, String> {
    let key = match key_type {
        None => KeyPair::generate(),
        Some(KeyType::P384) => KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384),
        Some(KeyType::P256) => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256),
    };
    key.map_err(|error| error.to_string())
}

/// Makes a key of the CA's type, so that whoever can verify the CA can also verify the certificate.
pub(super) fn like(ca: &KeyPair) -> Result<KeyPair, String> {
    KeyPair::generate_for(ca.algorithm()).map_err(|error| error.to_string())
}
