//! Remembers the CAs that a running node has stopped trusting, so that an older `tls-ca` cannot bring
//! their certificates back.
//!
//! A `tls-ca` without the CA of the certificate in use may be another cluster's, so it is loaded only on a reload.
//! Replacing the CA never needs that.

use std::collections::BTreeSet;

use leasehold_input::show;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::X509Certificate;

/// The public keys of the CAs that have given way to a successor. A CA's certificate can be issued
/// anew, so only its key identifies it.
#[derive(Clone, Debug, Default)]
pub(super) struct Replaced(BTreeSet<Vec<u8>>);

impl Replaced {
    /// Returns the replaced CAs once `next` follows `present`. Fails if it has one of them.
    pub(super) fn after(
        &self,
        present: &[CertificateDer<'_>],
        next: &[CertificateDer<'_>],
    ) -> Result<Self, String> {
        let (present, next) = (parse(present), parse(next));
        if let Some(ca) = next.iter().find(|ca| self.0.contains(ca.public_key().raw)) {
            return Err(format!(
                "the CA \"{}\" was replaced, and its certificates would work again; install the \
                 newest file, or restart the node to trust that CA again",
                show::printable(&ca.subject().to_string())
            ));
        }
        let is_staying =
            |ca: &&X509Certificate<'_>| next.iter().any(|it| it.public_key() == ca.public_key());
        let (staying, leaving): (Vec<_>, Vec<_>) = present.iter().partition(is_staying);
        // Otherwise it is this file that is old or foreign, and the right one must be able to return.
        let has_successor = |ca: &&X509Certificate<'_>| {
            staying.iter().any(|it| it.validity().not_before >= ca.validity().not_before)
        };
        let replaced = leaving.into_iter().filter(has_successor);
        Ok(Self(replaced.map(|ca| ca.public_key().raw.to_vec()).chain(self.0.clone()).collect()))
    }
}

fn parse<'a>(cas: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    cas.iter().flat_map(|der| x509_parser::parse_x509_certificate(der)).map(|(_, ca)| ca).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn only_a_ca_that_has_given_way_to_a_successor_cannot_return() {
        let ca = |year| {
            let mut params = CertificateParams::default();
            params.not_before = date_time_ymd(year, 1, 1);
            params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
        };
        let (old, new, foreign) = ([ca(2020)], [ca(2025)], [ca(2026)]);
        let both = [old[0].clone(), new[0].clone()];
        for (name, files, is_accepted) in [
            ("a rotation", [&old[..], &both, &new, &new], true),
            ("a rotation that begins again", [&old[..], &both, &old, &both], true),
            ("another cluster's file is taken back", [&old[..], &foreign, &old, &old], true),
            ("the file of the first step returns", [&old[..], &both, &new, &both], false),
            ("the first file returns", [&old[..], &both, &new, &old], false),
        ] {
            let step =
                |so_far: Replaced, pair: &[&[CertificateDer<'_>]]| so_far.after(pair[0], pair[1]);
            assert_eq!(
                files.windows(2).try_fold(Replaced::default(), step).is_ok(),
                is_accepted,
                "{name}"
            );
        }
    }
}
