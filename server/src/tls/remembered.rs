//! Remembers the valid signatures in certificates, which are a third of a handshake's work.
//!
//! The processes of a service share a certificate, and peers show theirs every few seconds. Only the arithmetic is
//! saved: each handshake still checks its chain, dates and revocations, and that the other side has the key.

use std::collections::BTreeSet;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};
use sha2::{Digest as _, Sha256};

/// Beyond this many, an algorithm forgets all and begins again.
const SIGNATURES_MAX: usize = 4_096;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// Returns the default provider, with this memory. A handshake's own signature is new each time, so its `mapping`
/// of algorithms stays.
pub(super) fn provider() -> CryptoProvider {
    static REMEMBERING: LazyLock<Vec<Remembering>> = LazyLock::new(|| {
        let all = aws_lc_rs::default_provider().signature_verification_algorithms.all;
        all.iter().map(|inner| Remembering { inner: *inner, valid: Mutex::default() }).collect()
    });
    static ALL: LazyLock<Vec<Algorithm>> =
        LazyLock::new(|| REMEMBERING.iter().map(|it| it as Algorithm).collect());
    let mut provider = aws_lc_rs::default_provider();
    provider.signature_verification_algorithms.all = &ALL;
    provider
}

#[derive(Debug)]
struct Remembering {
    inner: Algorithm,
    /// The hash of each key, message and signature that `inner` has accepted.
    valid: Mutex<BTreeSet<[u8; 32]>>,
}

impl Remembering {
    fn valid(&self) -> MutexGuard<'_, BTreeSet<[u8; 32]>> {
        self.valid.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SignatureVerificationAlgorithm for Remembering {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        // Each part is hashed alone, so that no bytes can move from one to the next.
        let parts = [key, message, signature].map(Sha256::digest);
        let hash = parts.iter().fold(Sha256::new(), Sha256::chain_update).finalize().into();
        if self.valid().contains(&hash) {
            return Ok(());
        }
        self.inner.verify_signature(key, message, signature)?;
        let mut valid = self.valid();
        if valid.len() >= SIGNATURES_MAX {
            valid.clear();
        }
        valid.insert(hash);
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }

    fn fips(&self) -> bool {
        self.inner.fips()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use rustls::pki_types::alg_id;

    use super::*;

    /// Accepts a signature that repeats the key and the message, and counts its work.
    #[derive(Debug)]
    struct Repeating(AtomicUsize);

    impl SignatureVerificationAlgorithm for Repeating {
        fn verify_signature(
            &self,
            key: &[u8],
            message: &[u8],
            signature: &[u8],
        ) -> Result<(), InvalidSignature> {
            self.0.fetch_add(1, Ordering::Relaxed);
            if signature == [key, b" ", message].concat() { Ok(()) } else { Err(InvalidSignature) }
        }

        fn public_key_alg_id(&self) -> AlgorithmIdentifier {
            alg_id::ED25519
        }

        fn signature_alg_id(&self) -> AlgorithmIdentifier {
            alg_id::ED25519
        }
    }

    #[test]
    fn only_the_very_same_valid_signature_is_not_verified_again() {
        static INNER: Repeating = Repeating(AtomicUsize::new(0));
        let remembering = Remembering { inner: &INNER, valid: Mutex::default() };
        let verify = |parts: [&str; 3]| {
            let [key, message, signature] = parts.map(str::as_bytes);
            let is_valid = remembering.verify_signature(key, message, signature).is_ok();
            (is_valid, INNER.0.swap(0, Ordering::Relaxed))
        };
        assert_eq!(
            [verify(["ca", "text", "ca text"]), verify(["ca", "text", "ca text"])],
            [(true, 1), (true, 0)]
        );
        let changed = [
            ["ac", "text", "ca text"],
            ["ca", "next", "ca text"],
            ["ca", "text", ""],
            ["cat", "ext", "ca text"],
        ];
        for parts in changed {
            assert_eq!([verify(parts), verify(parts)], [(false, 1); 2], "{parts:?}");
        }
        for number in 0..SIGNATURES_MAX {
            assert_eq!(verify(["ca", &number.to_string(), &format!("ca {number}")]), (true, 1));
        }
        assert_eq!(remembering.valid().len(), 1);
    }
}
