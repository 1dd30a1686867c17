//! Turns what a client shows of itself into one credential.
//!
//! A client shows a certificate with exactly one URI name, or an access token, never both. Nothing
//! else counts: no address, no host name, no word of the client about itself.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::Identity;
use crate::tls::Presented;

/// Shortest access token in bytes. 32 characters of base64 cannot be guessed, even by somebody who
/// has the permissions file.
const TOKEN_LEN_MIN: usize = 32;

/// The scheme of a certificate's URI name for an identity of plain letters.
const OWN_SCHEME: &str = "leasehold:";
/// The scheme of SPIFFE ids, which are identities as they are.
pub(super) const SPIFFE: &str = "spiffe://";

/// The other end of a connection, as this node's own socket reports it.
#[derive(Clone, Debug)]
pub struct Remote {
    /// Its address.
    pub address: SocketAddr,
    /// Whether the connection is encrypted.
    pub encrypted: bool,
    /// The URI names of its certificate; `None` if it showed none.
    pub uri_names: Option<Vec<String>>,
    /// That certificate, if TLS has checked one.
    pub certificate: Option<Arc<Presented>>,
}

impl Remote {
    /// A connection without encryption.
    pub const fn plain(address: SocketAddr) -> Self {
        Self { address, encrypted: false, uri_names: None, certificate: None }
    }

    /// Fails if its certificate has lapsed, or is older than `identity` allows.
    pub fn check_certificate(&self, identity: Option<&Identity>) -> Result<(), String> {
        let Some(certificate) = &self.certificate else { return Ok(()) };
        let since = identity.and_then(|identity| identity.certificates_since);
        let why = if let Some(lapse) = certificate.lapse() {
            lapse.to_string()
        } else if since.is_some_and(|since| certificate.not_before < since) {
            "is revoked: it is older than its identity's certificates-since".to_owned()
        } else {
            return Ok(());
        };
        Err(format!("the client's certificate (serial number {}) {why}", certificate.serial))
    }

    /// Whether nobody else can read what is sent.
    fn is_private(&self) -> bool {
        self.encrypted || self.address.ip().to_canonical().is_loopback()
    }
}

/// What identifies a client.
#[derive(Clone, PartialEq, Eq)]
pub enum Credential {
    /// The name in its certificate.
    Name(Box<str>),
    /// The SHA-256 of its access token.
    Token([u8; 32]),
}

impl Credential {
    /// Judges what a client shows; the error says what is expected.
    pub fn of(remote: &Remote, token: &[u8]) -> Result<Self, String> {
        match (&remote.uri_names, token) {
            (None, []) => Err("this node asks who its clients are: give an access token \
                               (--access-token-file) or a certificate"
                .to_owned()),
            (Some(_), [_, ..]) => {
                Err("the client shows a certificate and an access token: give one of them"
                    .to_owned())
            }
            (Some(names), []) => name_of(names).map(|name| Self::Name(name.into())),
            (None, _) if !remote.is_private() => {
                Err("access tokens are accepted over TLS, or from \
                                                      the node's own machine"
                    .to_owned())
            }
            (None, token) => {
                check_length(token).map(|()| Self::Token(Sha256::digest(token).into()))
            }
        }
    }

    /// Returns what a permissions file says of an access token.
    pub fn hash_text(token: &[u8]) -> String {
        data_encoding::HEXLOWER.encode(&Sha256::digest(token))
    }

    /// Returns the first 8 digits of an access token's hash, by which people tell tokens apart.
    pub fn token_digits(&self) -> Option<String> {
        match self {
            Self::Token(hash) => Some(data_encoding::HEXLOWER.encode(&hash[..4])),
            Self::Name(_) => None,
        }
    }
}

/// Fails if an access token could be guessed.
pub(super) fn check_length(token: &[u8]) -> Result<(), String> {
    let len = token.len();
    if len < TOKEN_LEN_MIN {
        return Err(format!("the access token has {len} bytes; {TOKEN_LEN_MIN} are the least"));
    }
    Ok(())
}

/// The identity in a certificate's URI names.
fn name_of(names: &[String]) -> Result<&str, String> {
    let [name] = names else {
        let count = names.len();
        return Err(format!(
            "the client's certificate has {count} URI names; it needs exactly one"
        ));
    };
    let own = name.strip_prefix(OWN_SCHEME).filter(|name| !name.contains(':'));
    own.or_else(|| name.starts_with(SPIFFE).then_some(name.as_str())).ok_or_else(|| {
        format!("the certificate's URI name is neither {OWN_SCHEME}NAME nor a SPIFFE id")
    })
}

impl fmt::Display for Credential {
    /// Says nothing of a token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => write!(f, "the identity {}", name.escape_debug()),
            Self::Token(_) => f.write_str("the client's access token"),
        }
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
