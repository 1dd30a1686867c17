//! The file `ledger` beside a CA has a copy of each certificate that the CA has issued, so that a
//! certificate can be revoked after its own file is gone. The ledger is only appended to.

use std::fs::OpenOptions;
use std::io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem};
use std::io::Write as _;
use std::net::IpAddr;
use std::path::Path;

use leasehold_input::pem;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::tls::Signature;

pub(in crate::cli) const LEDGER: &str = "ledger";
const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// A certificate that is known to be well-formed.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::cli) struct Certificate(CertificateDer<'static>);

impl Certificate {
    /// Returns the certificates of a file; there is at least one.
    pub(in crate::cli) fn read_all(path: &Path) -> Result<Vec<Self>, String> {
        let read = pem::certificates(path).map_err(|why| format!("{}: {why}", path.display()))?;
        for der in &read {
            x509_parser::parse_x509_certificate(der)
                .map_err(|error| format!("{}: it is damaged: {error}", path.display()))?;
        }
        Ok(read.into_iter().map(Self).collect())
    }

    /// Returns the first certificate of a file, if the file exists.
    pub(in crate::cli) fn read(path: &Path) -> Result<Option<Self>, String> {
        if path.exists() { Ok(Self::read_all(path)?.into_iter().next()) } else { Ok(None) }
    }

    pub(super) fn parsed(&self) -> X509Certificate<'_> {
        x509_parser::parse_x509_certificate(&self.0).expect("it was parsed when it was read").1
    }

    pub(in crate::cli) fn pem(&self) -> String {
        let lines = self.0.chunks(48).map(|chunk| data_encoding::BASE64.encode(chunk) + "\n");
        format!("{BEGIN}\n{}{END}\n", lines.collect::<String>())
    }

    /// Returns the text of a PEM file without this certificate.
    pub(in crate::cli) fn remove_from(&self, text: &str) -> String {
        let is_other = |block: &&str| {
            CertificateDer::from_pem_slice(block.as_bytes()).is_ok_and(|der| der != self.0)
        };
        text.split_inclusive(END).filter(is_other).flat_map(|block| [block.trim(), "\n"]).collect()
    }

    /// Returns the host names and IP addresses that it is for.
    pub(in crate::cli) fn hosts(&self) -> Vec<String> {
        let parsed = self.parsed();
        let names = parsed.subject_alternative_name().ok().flatten();
        let host = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(name) => Some(name.to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
                address.ok().map(|address| address.to_string())
            }
            _ => None,
        };
        names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect()
    }

    pub(in crate::cli) fn serial(&self) -> String {
        crate::cli::hex(&self.parsed().serial.to_bytes_be())
    }

    pub(in crate::cli) fn start(&self) -> ASN1Time {
        self.parsed().validity().not_before
    }

    pub(in crate::cli) fn end(&self) -> ASN1Time {
        self.parsed().validity().not_after
    }

    pub(in crate::cli) fn is_of_client(&self, name: &str) -> bool {
        let (parsed, uri) = (self.parsed(), format!("leasehold:{name}"));
        let names = parsed.subject_alternative_name().ok().flatten();
        let mut names = names.iter().flat_map(|names| &names.value.general_names);
        names.any(|name| matches!(name, GeneralName::URI(name) if *name == uri))
    }

    /// Whether this is only a server's certificate, such as a gateway's. No node ever sees one.
    pub(in crate::cli) fn is_of_gateway(&self) -> bool {
        let parsed = self.parsed();
        let usage = parsed.extended_key_usage().ok().flatten();
        usage.is_some_and(|usage| !usage.value.client_auth && !usage.value.any)
    }

    /// Without an id, tells whether this is a node's certificate that names no particular node.
    pub(in crate::cli) fn is_of_node(&self, id: Option<u64>) -> bool {
        self.parsed().subject().to_string() == format!("CN={}", super::node_subject(id))
    }
}

/// A CA, and the certificates on its record.
pub(in crate::cli) struct Ledger {
    pub(in crate::cli) certificates: Vec<Certificate>,
    pub(in crate::cli) ca: Certificate,
}

impl Ledger {
    pub(in crate::cli) fn read(dir: &Path) -> Result<Self, String> {
        let ca = Certificate::read_all(&dir.join("ca.pem"))?.swap_remove(0);
        let path = dir.join(LEDGER);
        let certificates = if path.exists() { Certificate::read_all(&path)? } else { Vec::new() };
        Ok(Self { certificates, ca })
    }

    /// Whether the ledger is as old as the CA. Releases before 0.3.0 kept no ledger.
    pub(in crate::cli) fn is_complete(&self) -> bool {
        self.certificates.contains(&self.ca)
    }

    /// Whether the CA has issued this certificate to somebody else.
    pub(in crate::cli) fn has_issued(&self, certificate: &Certificate) -> bool {
        let (ca, parsed) = (self.ca.parsed(), certificate.parsed());
        *certificate != self.ca && Signature::of(&parsed, ca.public_key()).is_valid()
    }

    /// Returns the CA's certificates that are `wanted`, and the one in `file`, which may be
    /// unrecorded.
    pub(in crate::cli) fn find(
        &self,
        file: &Path,
        wanted: impl Fn(&Certificate) -> bool,
    ) -> Result<Vec<Certificate>, String> {
        let mut found: Vec<_> = self.certificates.iter().filter(|it| wanted(it)).cloned().collect();
        let unrecorded = Certificate::read(file)?.filter(|it| !found.contains(it));
        found.extend(unrecorded);
        found.retain(|it| self.has_issued(it));
        Ok(found)
    }
}

/// Adds a certificate in PEM format to the ledger of the CA in `dir`, or warns if it is read-only.
pub(in crate::cli) fn record(dir: &Path, certificate: &str) -> Result<(), String> {
    let path = dir.join(LEDGER);
    let append = || {
        let mut file = OpenOptions::new().append(true).create(true).open(&path)?;
        file.write_all(certificate.as_bytes())?;
        file.sync_data()
    };
    match append() {
        Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem) => {
            eprintln!(
                "leaseholdd: warning: {}: {error}; the certificate is not recorded, so keep a copy \
                 for `leaseholdd cert revoke`",
                path.display()
            );
            Ok(())
        }
        result => result.map_err(|error| format!("{}: {error}", path.display())),
    }
}

/// Records the certificate in a file that is about to be replaced, unless it is on record.
pub(in crate::cli) fn adopt(dir: &Path, file: &Path) -> Result<(), String> {
    // A damaged certificate must not prevent its own replacement.
    let Ok(Some(certificate)) = Certificate::read(file) else { return Ok(()) };
    if Ledger::read(dir)?.certificates.contains(&certificate) {
        return Ok(());
    }
    // The file may have the private key too.
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let block = text.find(BEGIN).and_then(|at| text[at..].split_once(END));
    block.map_or(Ok(()), |(block, _)| record(dir, &format!("{block}{END}\n")))
}
