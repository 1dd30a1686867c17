//! Certificates, private keys and revocation lists in PEM files.
//!
//! `rustls-pki-types` reads them, but skips a block whose first line is not exactly right. A lost certificate or
//! revocation is hard to trace, so the blocks that it has read are compared with the markers in the file.

use std::path::Path;

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use crate::text::decode;

/// Ends a message about a key or a signature that TLS cannot use. It names what every provider accepts.
pub const SUPPORTED_KEYS: &str = "certificates and their CAs can use P-256 or P-384 with SHA-256 or SHA-384, \
     Ed25519, or RSA of 2048 to 4096 bits with PKCS#1 signatures";

/// Ends a message about a certificate whose issuer has a trusted CA's name, but whose signature is wrong.
pub const SAME_NAME: &str = "another CA with the same name may have issued the certificate";

/// Reads all certificates of a file, at least one.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    blocks(&crate::file::read_credentials(path)?, "CERTIFICATE", "certificate")
}

/// Reads the certificates with which a program proves who it is. Its own comes first.
pub fn own_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let read = certificates(path)?;
    // In a later version, the version precedes the serial number, which is an integer.
    if content(&read[0]).and_then(content).is_some_and(|fields| fields.starts_with(&[2])) {
        let why = "the certificate has version 1; it needs version 3 and a subject alternative name, \
                   which `openssl x509 -req` adds only with -extfile or -copy_extensions";
        return Err(why.to_owned());
    }
    Ok(read)
}

/// Returns what follows the header of a sequence in DER.
fn content(der: &[u8]) -> Option<&[u8]> {
    let [0x30, length, rest @ ..] = der else { return None };
    rest.get(usize::from(length.saturating_sub(0x80))..)
}

/// Reads the first private key of a file.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let bytes = crate::file::read_credentials(path)?;
    match blocks(&bytes, "PRIVATE KEY", "private key") {
        Ok(mut keys) => Ok(keys.remove(0)),
        Err(_) if decode(&bytes).contains("ENCRYPTED") => {
            Err("the private key has a passphrase; `openssl pkey` removes it".to_owned())
        }
        Err(why) => Err(why),
    }
}

/// Reads all revocation lists of a file, which may also be one list in DER or in the bare base64 of cfssl.
pub fn revocation_lists(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    let mut bytes = crate::file::read_credentials(path)?;
    if let [0x30, 0x81..=0x83, ..] = bytes[..] {
        return Ok(vec![bytes.into()]);
    }
    if bytes.starts_with(b"MI") {
        bytes = [&b"-----BEGIN X509 CRL-----\n"[..], &bytes, b"\n-----END X509 CRL-----"].concat();
    }
    blocks(&bytes, "X509 CRL", "revocation list")
}

/// Reads every block whose label ends with `label`, at least one. Lines that begin with `#` do not count.
fn blocks<T: PemObject>(bytes: &[u8], label: &str, what: &str) -> Result<Vec<T>, String> {
    // Each file of a joined bundle may have its own byte order mark.
    let text = decode(bytes).replace('\u{feff}', "");
    if text.contains('\0') {
        return Err(format!("the file is not PEM in one encoding{}", advice(bytes)));
    }
    // The parser's error could quote a part of a key.
    let found: Vec<T> = T::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|_| "a block is damaged: it is cut off, or it is not base64")?;
    let marker = format!("{label}-----");
    let lines = text.split(['\n', '\r']).filter(|line| !line.starts_with('#'));
    let markers: usize = lines.map(|line| line.matches(&marker).count()).sum();
    if markers != 2 * found.len() {
        return Err(format!(
            "only {} of {} blocks are readable: each {what} needs a plain BEGIN and END line of its own, \
             without indentation or quotes",
            found.len(),
            markers.div_ceil(2)
        ));
    }
    if found.is_empty() {
        return Err(format!("the file has no {what} in PEM format{}", advice(bytes)));
    }
    Ok(found)
}

fn advice(bytes: &[u8]) -> &'static str {
    match bytes {
        [0x30, 0x81 | 0x82, ..] => "; it looks like DER or PKCS#12, which `openssl` converts",
        [b'L', b'S', b'0', b't', ..] => "; it looks like PEM in base64, which `base64 -d` decodes",
        [b'M', b'I', ..] => "; it looks like base64 without the BEGIN and END lines",
        _ if bytes.contains(&0) => "; save it as UTF-8",
        _ => "",
    }
}
