//! Revoked certificates: those in the lists of `tls-crl`, and those of the cluster's policy.
//!
//! rustls can check lists too. But it verifies a list's signature only during handshakes, so a foreign
//! list would lock everybody out, and it rejects the version 1 lists that openssl writes by default.
//!
//! Invariants: every list in use is signed by a trusted CA; a list stays in force after its next update
//! was due; while the node runs, only a newer list of the same CA and scope takes a revocation back.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_input::show;
use rustls::pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::{OID_PKCS1_RSASSAPSS, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT};
use x509_parser::prelude::{
    ASN1Time, CertificateRevocationList, FromDer as _, RevokedCertificate, SubjectPublicKeyInfo,
    X509Certificate,
};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use super::Signature;

/// What each trusted CA has revoked.
#[derive(Debug, Default)]
pub struct Revocations {
    cas: BTreeMap<Authority, Revoked>,
    /// By a node's id, the time before which the certificates that name it are refused.
    nodes_since: BTreeMap<u64, i64>,
}

/// The common name of the nodes' certificates from `leaseholdd`. A blank and a node's id may follow.
pub const NODE_SUBJECT: &str = "Leasehold node";

/// What nodes compare of their revocation lists.
#[derive(Clone, Copy, Debug)]
pub struct ListSummary {
    /// Number of revoked certificates.
    pub count: usize,
    /// Equal if the same certificates are revoked.
    pub digest: u64,
    /// The sum of the lists' numbers, and the latest time of issue; `None` without a list.
    pub version: Option<(u64, u64)>,
}

/// A CA, in DER. Its successor may have the same name, and use the same serial numbers.
#[derive(
    rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord,
)]
pub struct Authority {
    name: Vec<u8>,
    key: Vec<u8>,
}

/// What one CA has revoked, as a policy stores it.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct RevokedBy {
    /// The CA.
    pub authority: Authority,
    /// The serial numbers, big-endian, in the order of their bytes.
    pub serials: Vec<Vec<u8>>,
    /// Whether the CA itself is revoked, and with it all that it has issued.
    pub all: bool,
}

/// The certificates that a list is about: its issuing distribution point in DER, or empty for all of a
/// CA's. Only lists of one scope can be compared.
type Scope = Arc<[u8]>;

/// The lists of one CA, taken together.
#[derive(Debug, Default)]
struct Revoked {
    /// The CA's name, for messages.
    subject: String,
    /// The CA's certificate.
    certificate: Vec<u8>,
    /// Each with the scope of a list that has it.
    serials: BTreeMap<BigUint, Scope>,
    /// The CA itself is revoked, and with it all that it has issued.
    all: bool,
    /// The newest list of each scope.
    editions: BTreeMap<Scope, Edition>,
}

impl Revoked {
    fn newest(&self) -> Option<&Edition> {
        self.editions.values().max()
    }
}

/// Orders the lists of one CA from old to new.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Edition {
    number: Option<BigUint>,
    issued: ASN1Time,
    next_update: Option<ASN1Time>,
}

impl Authority {
    fn of(ca: &X509Certificate<'_>) -> Self {
        Self { name: ca.subject().as_raw().to_vec(), key: ca.public_key().raw.to_vec() }
    }

    /// Returns whether `verify` accepts this CA's key.
    fn has_signed(&self, verify: impl FnOnce(&SubjectPublicKeyInfo<'_>) -> bool) -> bool {
        SubjectPublicKeyInfo::from_der(&self.key).is_ok_and(|(_, key)| verify(&key))
    }
}

fn node_of(certificate: &X509Certificate<'_>) -> Option<u64> {
    let name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
    name.strip_prefix(NODE_SUBJECT)?.trim_start().parse().ok()
}

impl Revocations {
    /// Nothing is revoked yet. The CAs among the `trusted` certificates may sign lists.
    pub(super) fn new<'a>(trusted: impl Iterator<Item = &'a CertificateDer<'static>>) -> Self {
        let cas = trusted.filter_map(|der| {
            let (_, ca) = parse_x509_certificate(der).ok().filter(|(_, it)| it.is_ca())?;
            let subject = show::printable(&ca.subject().to_string()).into_owned();
            Some((
                Authority::of(&ca),
                Revoked { subject, certificate: der.to_vec(), ..Revoked::default() },
            ))
        });
        Self { cas: cas.collect(), ..Self::default() }
    }

    /// Combines what policies store.
    pub fn import<'a>(stored: impl IntoIterator<Item = &'a RevokedBy>) -> Self {
        let (mut all, scope) = (Self::default(), Scope::default());
        for ca in stored {
            let revoked = all.cas.entry(ca.authority.clone()).or_default();
            let serials = ca.serials.iter().map(|serial| BigUint::from_bytes_be(serial));
            revoked.serials.extend(serials.map(|serial| (serial, Arc::clone(&scope))));
            revoked.all |= ca.all;
        }
        all
    }

    /// Also refuses the certificates of these nodes whose validity starts before these times.
    #[must_use]
    pub fn with_nodes(self, nodes_since: BTreeMap<u64, i64>) -> Self {
        Self { nodes_since, ..self }
    }

    /// Returns what a policy stores.
    pub fn export(&self) -> Vec<RevokedBy> {
        let in_use =
            self.cas.iter().filter(|(_, revoked)| revoked.all || !revoked.serials.is_empty());
        let stored = in_use.map(|(authority, revoked)| {
            let mut serials: Vec<_> = revoked.serials.keys().map(BigUint::to_bytes_be).collect();
            serials.sort_unstable();
            RevokedBy { authority: authority.clone(), serials, all: revoked.all }
        });
        stored.collect()
    }

    /// Adds lists in DER. Each item may be several lists in a row.
    pub(super) fn read(&mut self, lists: &[impl AsRef<[u8]>]) -> Result<(), String> {
        for der in lists {
            let mut rest = der.as_ref();
            loop {
                let (after, list) = parse_x509_crl(rest)
                    .map_err(|_| "the file is damaged, or is not a revocation list")?;
                self.add(&list)?;
                rest = after;
                if rest.is_empty() {
                    break;
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, list: &CertificateRevocationList<'_>) -> Result<(), String> {
        let issuer = list.issuer().to_string();
        let issuer = show::printable(&issuer);
        // The key decides, because some tools encode the CA's name differently than the CA does.
        let signers = self.cas.iter_mut();
        let signers =
            signers.filter(|(ca, _)| ca.has_signed(|key| Signature::of_list(list, key).is_valid()));
        let Some((_, revoked)) = signers.min_by_key(|(_, ca)| ca.subject != issuer) else {
            return Err(self.explain_unsigned(list, &issuer));
        };
        let of_entries = list.iter_revoked_certificates().flat_map(RevokedCertificate::extensions);
        let mut extensions = list.extensions().iter().chain(of_entries);
        if extensions.any(|it| it.critical && it.oid != OID_X509_EXT_ISSUER_DISTRIBUTION_POINT) {
            return Err(format!(
                "the list of \"{issuer}\" has an unsupported critical extension; give the CA's \
                 complete list, not a delta or an indirect list"
            ));
        }
        let point =
            list.extensions().iter().find(|it| it.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT);
        let scope = point.map_or_default(|point| Scope::from(point.value));
        let serials = list.iter_revoked_certificates().map(|it| it.serial().clone());
        revoked.serials.extend(serials.map(|serial| (serial, Arc::clone(&scope))));
        let edition = Edition {
            number: list.crl_number().cloned(),
            issued: list.last_update(),
            next_update: list.next_update(),
        };
        if revoked.editions.get(&scope).is_none_or(|known| *known < edition) {
            revoked.editions.insert(scope, edition);
        }
        Ok(())
    }

    fn explain_unsigned(&self, list: &CertificateRevocationList<'_>, issuer: &str) -> String {
        let is_pss = list.signature_algorithm.algorithm == OID_PKCS1_RSASSAPSS;
        let is_unsupported = |key: &SubjectPublicKeyInfo<'_>| {
            is_pss || Signature::of_list(list, key) == Signature::Unsupported
        };
        if self.cas.iter().any(|(ca, it)| it.subject == issuer && ca.has_signed(is_unsupported)) {
            return format!(
                "the signature of the list of \"{issuer}\" cannot be verified; have the CA sign it \
                 with SHA-256 or SHA-384, and for RSA-PSS with a salt as long as the digest"
            );
        }
        format!(
            "the list of \"{issuer}\" is not signed by a CA of tls-ca; if an intermediate CA has \
             signed it, add that CA to tls-ca; otherwise the list is damaged, or belongs to another \
             cluster or a former CA, so install the present CA's crl.pem"
        )
    }

    /// Extends the revocation of a CA in `tls-ca` to its certificates, whose chains can omit that CA.
    pub(super) fn inherit(&mut self, cas: &[CertificateDer<'_>]) {
        let mut cas: Vec<_> = cas.iter().flat_map(|der| parse_x509_certificate(der)).collect();
        while let Some(at) = cas.iter().position(|(_, ca)| self.has(ca)) {
            let ca = Authority::of(&cas.swap_remove(at).1);
            self.cas.entry(ca).and_modify(|revoked| revoked.all = true);
        }
    }

    /// Returns the number of revoked certificates.
    pub(super) fn count(&self) -> usize {
        self.cas.values().map(|revoked| revoked.serials.len()).sum()
    }

    /// Leaves out the certificates that `policy` revokes too.
    pub(super) fn summary(&self, policy: &Self) -> ListSummary {
        let (mut hash, mut count, mut version) = (Sha256::new(), 0, None);
        for (ca, revoked) in &self.cas {
            let covered = policy.cas.get(ca).map(|it| &it.serials);
            let is_own = |serial: &&BigUint| covered.is_none_or(|it| !it.contains_key(*serial));
            for serial in revoked.serials.keys().filter(is_own) {
                count += 1;
                hash.update(&ca.key);
                hash.update(serial.to_bytes_be());
            }
            if let Some(Edition { number, issued, .. }) = revoked.newest() {
                let (sum, latest): (u64, u64) = version.unwrap_or_default();
                let number = number.as_ref().map_or(0, |it| it.try_into().unwrap_or(u64::MAX));
                let issued = issued.timestamp().max(0).cast_unsigned();
                version = Some((sum.saturating_add(number), latest.max(issued)));
            }
        }
        let digest = u64::from_be_bytes(*hash.finalize().first_chunk().expect("it is longer"));
        ListSummary { count, digest, version }
    }

    /// Returns whether a certificate of the chain is revoked. One that cannot be parsed might be.
    pub(super) fn affect(&self, chain: &[CertificateDer<'_>]) -> bool {
        let is_clear = |der: &[u8]| parse_x509_certificate(der).is_ok_and(|(_, it)| !self.has(&it));
        (self.count() > 0 || !self.nodes_since.is_empty()) && !chain.iter().all(|der| is_clear(der))
    }

    fn has(&self, certificate: &X509Certificate<'_>) -> bool {
        let since = node_of(certificate).and_then(|node| self.nodes_since.get(&node));
        if since.is_some_and(|since| certificate.validity().not_before.timestamp() < *since) {
            return true;
        }
        let name = certificate.issuer().as_raw();
        self.cas.iter().any(|(ca, revoked)| {
            ca.name == name
                && (revoked.all || revoked.serials.contains_key(&certificate.serial))
                && ca.has_signed(|key| Signature::of(certificate, key) != Signature::Invalid)
        })
    }

    /// Fails if a certificate would be accepted again because its list is older or is gone.
    pub(super) fn check_replaces(&self, former: &Self) -> Result<(), String> {
        for (ca, now) in &self.cas {
            let Some(before) = former.cas.get(ca) else { continue };
            let dropped =
                before.serials.iter().filter(|(serial, _)| !now.serials.contains_key(serial));
            let mut lists = dropped.map(|(_, it)| (now.editions.get(it), before.editions.get(it)));
            let state = match lists.find(|(now, before)| now <= before) {
                None => continue,
                Some((Some(_), _)) => "older than the one in use",
                Some((None, _)) if now.editions.is_empty() => "gone",
                Some((None, _)) => "about other certificates than the one in use",
            };
            return Err(format!(
                "the list of \"{}\" is {state}, so revoked certificates would work again; \
                 install the CA's newest list",
                now.subject
            ));
        }
        self.check_intermediates(former)
    }

    /// Fails if an intermediate CA with revocations has left the files, but clients can still present
    /// it, because a trusted CA has signed it.
    fn check_intermediates(&self, former: &Self) -> Result<(), String> {
        let mut trusted: Vec<_> =
            self.cas.iter().filter(|(_, it)| !it.all).map(|(ca, _)| ca).collect();
        let mut gone: Vec<_> =
            former.cas.iter().filter(|(ca, _)| !self.cas.contains_key(ca)).collect();
        let is_signed = |der: &[u8], trusted: &[&Authority]| {
            parse_x509_certificate(der).is_ok_and(|(_, it)| {
                let signs = |key: &SubjectPublicKeyInfo<'_>| Signature::of(&it, key).is_valid();
                !self.has(&it) && trusted.iter().any(|ca| ca.has_signed(signs))
            })
        };
        while let Some(at) = gone.iter().position(|(_, it)| is_signed(&it.certificate, &trusted)) {
            let (ca, revoked) = gone.swap_remove(at);
            if !revoked.serials.is_empty() {
                return Err(format!(
                    "the certificates that \"{}\" has revoked would work again, because a trusted CA \
                     has signed it; add it to tls-ca and keep its list, or have it revoked",
                    revoked.subject
                ));
            }
            trusted.push(ca);
        }
        Ok(())
    }

    /// Returns a sentence for each CA whose list is outdated or absent.
    pub(super) fn warnings(&self) -> Vec<String> {
        let has_lists = self.cas.values().any(|revoked| revoked.newest().is_some());
        let warning = |revoked @ Revoked { subject, .. }: &Revoked| match revoked.newest() {
            None if has_lists => Some(format!(
                "tls-crl: the file has no list of \"{subject}\", so all certificates of that CA \
                 are accepted"
            )),
            Some(Edition { next_update: Some(due), .. }) if *due < ASN1Time::now() => {
                Some(format!(
                    "tls-crl: the list of \"{subject}\" has been outdated since {}; it stays in \
                     force until you install a newer one",
                    due.to_datetime().date()
                ))
            }
            _ => None,
        };
        self.cas.values().filter_map(warning).collect()
    }
}
