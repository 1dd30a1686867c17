//! Proofs of the cluster secret: HMAC-SHA256 over a purpose and the bytes to authenticate.
//!
//! The secret itself is never sent. The purpose prevents the use of a proof in another context; a
//! nonce among the parts prevents its reuse.

use hmac::{Hmac, KeyInit as _, Mac};
use sha2::Sha256;

/// A proof as it is sent.
pub type Proof = [u8; 32];

fn mac(secret: &[u8], purpose: &str, parts: &[&[u8]]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("a key of any length will do");
    for part in core::iter::once(purpose.as_bytes()).chain(parts.iter().copied()) {
        mac.update(&(part.len() as u64).to_le_bytes());
        mac.update(part);
    }
    mac
}

/// Proves knowledge of the secret for this purpose and these parts.
pub fn prove(secret: &[u8], purpose: &str, parts: &[&[u8]]) -> Proof {
    mac(secret, purpose, parts).finalize().into_bytes().into()
}

/// Checks a proof in constant time. With an empty secret no proof is valid.
pub fn is_proved(secret: &[u8], purpose: &str, parts: &[&[u8]], proof: &Proof) -> bool {
    !secret.is_empty() && mac(secret, purpose, parts).verify_slice(proof).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_for_its_own_secret_purpose_and_parts_alone() {
        let proof = prove(b"secret", "p", &[b"ab", b"c"]);
        assert!(is_proved(b"secret", "p", &[b"ab", b"c"], &proof));
        assert!(!is_proved(b"guess", "p", &[b"ab", b"c"], &proof));
        assert!(!is_proved(b"secret", "q", &[b"ab", b"c"], &proof));
        assert!(!is_proved(b"secret", "p", &[b"a", b"bc"], &proof), "parts keep their bounds");
    }

    #[test]
    fn without_a_secret_nobody_proves_anything() {
        assert!(!is_proved(b"", "p", &[], &prove(b"", "p", &[])));
    }
}
