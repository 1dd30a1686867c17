//! Certificates, private keys and revocation lists in PEM files.
//!
//! `rustls-pki-types` reads them, but skips a block whose first line is not exactly right. A lost certificate or
//! revocation is hard to trace, so the blocks that it has read are compared with the markers in the file.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};

use crate::text::decode;

/// The tag of a sequence in DER.
const SEQUENCE: u8 = 0x30;
/// The extended key usages, in DER.
const ANY_USE: &[u8] = b"\x06\x04\x55\x1d\x25\x00";
const SERVERS: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x01";
const CLIENTS: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x02";

/// Ends a message about a key or a signature that TLS cannot use. It names what every provider accepts.
pub const SUPPORTED_KEYS: &str = "certificates and their CAs can use P-256 or P-384 with SHA-256 or SHA-384, \
     Ed25519, or RSA of 2048 to 4096 bits with PKCS#1 signatures";

/// Ends a message about a certificate whose issuer has a trusted CA's name, but whose signature is wrong.
pub const SAME_NAME: &str = "another CA with the same name may have issued the certificate";

/// Reads all certificates of a file, at least one.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    trusted_for(path, &[SERVERS, CLIENTS], "both servers and clients")
}

/// Reads the CAs of a client, which trusts them only for servers.
pub fn client_cas(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    trusted_for(path, &[SERVERS], "servers")
}

fn trusted_for(
    path: &Path,
    uses: &[&[u8]],
    whom: &str,
) -> Result<Vec<CertificateDer<'static>>, String> {
    let bytes = crate::file::read_credentials(path)?;
    let found: Vec<CertificateDer<'_>> = blocks(&bytes, "CERTIFICATE", "certificate")?;
    let plain = |(index, der): (usize, &CertificateDer<'_>)| {
        let der = without_trust_settings(der, uses).ok_or_else(|| {
            format!(
                "certificate {} is a TRUSTED CERTIFICATE that is not trusted for {whom}; \
                 remove it, or drop its trust settings with `openssl x509`",
                index + 1
            )
        })?;
        Ok(der.to_vec().into())
    };
    found.iter().enumerate().map(plain).collect()
}

/// Removes what OpenSSL appends to a `TRUSTED CERTIFICATE`. Returns `None` if that rules out one of `uses`, because
/// rustls would trust the certificate for everything.
fn without_trust_settings<'a>(der: &'a [u8], uses: &[&[u8]]) -> Option<&'a [u8]> {
    const TRUSTED_USES: u8 = SEQUENCE;
    const REJECTED_USES: u8 = 0xa0;
    let Some(Element { tag: SEQUENCE, after: appended @ [_, ..], .. }) = Element::first(der) else {
        return Some(der);
    };
    let mut settings = Element::first(appended)?.content;
    while let Some(Element { tag, content, after }) = Element::first(settings) {
        let is_listed = |usage: &&[u8]| contains(content, usage) || contains(content, ANY_USE);
        match tag {
            TRUSTED_USES if !uses.iter().all(is_listed) => return None,
            REJECTED_USES if uses.iter().any(is_listed) => return None,
            _ => {}
        }
        settings = after;
    }
    settings.is_empty().then(|| &der[..der.len() - appended.len()])
}

/// Reads the certificates with which a program proves who it is. Its own comes first.
pub fn own_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let read = certificates(path)?;
    // In a later version, the version precedes the serial number, which is an integer.
    let signed = Element::first(&read[0]).and_then(|whole| Element::first(whole.content));
    if signed.is_some_and(|fields| fields.content.starts_with(&[2])) {
        let why = "the certificate has version 1; it needs version 3 and a subject alternative name, \
                   which `openssl x509 -req` adds only with -extfile or -copy_extensions";
        return Err(why.to_owned());
    }
    Ok(read)
}

/// Returns what is wrong with a file in which the certificate of `public_key`, in DER, is not the first.
pub fn misplaced(chain: &[CertificateDer<'_>], public_key: &[u8]) -> Option<String> {
    let index = chain.iter().position(|der| contains(der, public_key))?;
    (index > 0).then(|| {
        format!(
            "the key belongs to certificate {} of {}; put that one first, and the CAs after it",
            index + 1,
            chain.len()
        )
    })
}

/// Formats the start or the end of a certificate's validity.
pub fn date(time: UnixTime) -> String {
    /// The end of the year 9999, which is the last that certificates and RFC 3339 can express.
    const SECONDS_MAX: u64 = 253_402_300_799;
    let time = UNIX_EPOCH + Duration::from_secs(time.as_secs().min(SECONDS_MAX));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// One value in DER, and the bytes that follow it.
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
    after: &'a [u8],
}

impl<'a> Element<'a> {
    fn first(der: &'a [u8]) -> Option<Self> {
        let (len, rest) = match der {
            [_, len @ 0..=0x7f, rest @ ..] | [_, 0x81, len, rest @ ..] => (u16::from(*len), rest),
            [_, 0x82, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
            _ => return None,
        };
        let (content, after) = rest.split_at_checked(len.into())?;
        Some(Self { tag: der[0], content, after })
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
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
    let lists = blocks(&bytes, "X509 CRL", "revocation list")?;
    match unread_line(&decode(&bytes)) {
        None => Ok(lists),
        Some(line) => Err(format!(
            "line {line} may begin a further revocation list, which would be skipped; put each list \
             between its own BEGIN X509 CRL and END X509 CRL lines, as `openssl crl` writes it"
        )),
    }
}

/// Returns the number of the first line with encoded data that is neither in a block of a list, nor of a
/// certificate or a key. Descriptions, as from `openssl crl -text`, are no such data.
fn unread_line(text: &str) -> Option<usize> {
    const KNOWN: [&str; 3] = ["X509 CRL-----", "CERTIFICATE-----", "PRIVATE KEY-----"];
    /// Longer than a word, and shorter than any line of base64 that tools write.
    const ENCODED_LEN_MIN: usize = 32;
    let is_base64 = |letter: char| letter.is_ascii_alphanumeric() || "+/".contains(letter);
    // These begin DER and PEM.
    let is_encoded = |word: &str| {
        word.len() >= ENCODED_LEN_MIN && (word.starts_with("MI") || word.starts_with("LS0t"))
    };
    let is_binary = |letter: char| letter.is_ascii_control() && !letter.is_ascii_whitespace();
    let mut is_in_block = false;
    for (index, line) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
        let line = line.trim_start_matches('\u{feff}');
        if line.starts_with("-----") && KNOWN.iter().any(|end| line.trim_end().ends_with(end)) {
            is_in_block = line.starts_with("-----BEGIN");
        } else if !is_in_block && !line.starts_with('#') {
            // DOS ends a file with this character.
            let line = line.trim_end_matches('\u{1a}');
            if line.contains(is_binary) || line.split(|it| !is_base64(it)).any(is_encoded) {
                return Some(index + 1);
            }
        }
    }
    None
}

/// Reads every block whose label ends with `label`, at least one. Lines that begin with `#` do not count.
fn blocks<T: PemObject>(bytes: &[u8], label: &str, what: &str) -> Result<Vec<T>, String> {
    // Each file of a joined bundle may have its own byte order mark.
    let text = decode(bytes).replace('\u{feff}', "");
    let text = text.replace("TRUSTED CERTIFICATE-----", "CERTIFICATE-----");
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
