//! Certificates, private keys and revocation lists in PEM files.
//!
//! rustls finds a block only if its first line is exactly right, and skips all others in silence. So
//! this module finds the blocks, and rustls decodes them. A block may be indented or quoted, follow
//! the end of another one on the same line, and have blanks or a written `\n` for its line ends. One
//! behind other text, such as `#`, is never read: somebody may have withdrawn their trust that way. Nor
//! is an indented certificate beside one that is not.

use std::path::Path;

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

/// Ends a message about a key or a signature that TLS cannot use. It names what every release and provider accepts.
pub const SUPPORTED_KEYS: &str = "certificates and their CAs can use P-256 or P-384 with SHA-256 or SHA-384, \
     Ed25519, or RSA of 2048 to 4096 bits with PKCS#1 signatures";

/// Ends a message about a certificate whose issuer has a trusted CA's name, but whose signature is wrong.
pub const SAME_NAME: &str = "another CA with the same name may have issued the certificate";

const DASHES: &str = "-----";
const CERTIFICATE: &str = "CERTIFICATE";

/// The certificates of a file.
#[derive(Debug)]
pub struct Certificates {
    /// In the order of the file; at least one.
    pub found: Vec<CertificateDer<'static>>,
    /// Says where the file has what looks like a further certificate, but was not read.
    pub doubt: Option<String>,
}

/// Reads all certificates of a file. A damaged one is an error.
pub fn certificates(path: &Path) -> Result<Certificates, String> {
    let bytes = crate::file::read_credentials(path)?;
    let (mut found, mut doubt) = (Vec::new(), None);
    let mut blocks = blocks(&bytes);
    blocks.retain(|block| block.label.ends_with(CERTIFICATE));
    let has_plain = blocks.iter().any(|block| block.shape == Shape::Whole && !block.is_indented);
    for block in &blocks {
        let line = block.line;
        let why = match block.shape {
            Shape::NoBegin => "its BEGIN line is damaged, or has other text in front",
            _ if block.label != CERTIFICATE => "only blocks of the type CERTIFICATE are read",
            _ if block.is_indented && has_plain => "it is indented or quoted, and others are not",
            _ => {
                found.push(block.decode("certificate")?);
                continue;
            }
        };
        doubt.get_or_insert_with(|| format!("the certificate at line {line} is skipped: {why}"));
    }
    if found.is_empty() {
        let why = doubt.map_or_else(|| advice(&bytes).to_owned(), |doubt| format!("; {doubt}"));
        return Err(format!("the file has no certificate in PEM format{why}"));
    }
    Ok(Certificates { found, doubt })
}

/// Reads the certificates with which a program proves who it is. Its own comes first.
pub fn own_certificates(path: &Path) -> Result<Certificates, String> {
    let read = certificates(path)?;
    // In a later version, the version precedes the serial number, which is an integer.
    if content(&read.found[0]).and_then(content).is_some_and(|fields| fields.starts_with(&[2])) {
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
    let mut keys = blocks(&bytes);
    keys.retain(|block| block.label.ends_with("PRIVATE KEY") && block.shape != Shape::NoBegin);
    let is_encrypted =
        |block: &Block| block.label.starts_with("ENCRYPTED") || block.body.contains("Proc-Type:");
    let labels = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];
    match keys.iter().find(|block| labels.contains(&&*block.label) && !is_encrypted(block)) {
        Some(block) => block.decode("private key"),
        None if keys.iter().any(is_encrypted) => {
            Err("the private key has a passphrase; `openssl pkey` removes it".to_owned())
        }
        None => Err(format!("the file has no private key in PEM format{}", advice(&bytes))),
    }
}

/// Reads all revocation lists of a file, which may also be in DER or in bare base64. No list is ever skipped, because
/// the certificates in it would work again.
pub fn revocation_lists(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    let bytes = crate::file::read_credentials(path)?;
    if let [0x30, 0x81..=0x83, ..] = bytes[..] {
        return Ok(vec![bytes.into()]);
    }
    let mut lists = blocks(&bytes);
    if lists.is_empty() && bytes.starts_with(b"MI") {
        // cfssl writes base64 without the lines of PEM.
        let body = String::from_utf8_lossy(&bytes).into_owned();
        lists.push(Block { body, ..Block::new(1, "X509 CRL", Shape::Whole) });
    }
    lists.retain(|block| block.label == "X509 CRL");
    if lists.is_empty() {
        return Err(format!("the file has no revocation list{}", advice(&bytes)));
    }
    if let Some(Block { line, .. }) = lists.iter().find(|block| block.shape == Shape::NoBegin) {
        return Err(format!("the revocation list that ends at line {line} has no BEGIN line"));
    }
    lists.iter().map(|block| block.decode("revocation list")).collect()
}

fn advice(bytes: &[u8]) -> &'static str {
    match bytes {
        [0x30, 0x81 | 0x82, ..] => "; it looks like DER or PKCS#12, which `openssl` converts",
        [b'L', b'S', b'0', b't', ..] => "; it looks like PEM in base64, which `base64 -d` decodes",
        _ => "",
    }
}

struct Block {
    /// The line of its first marker.
    line: usize,
    label: String,
    body: String,
    shape: Shape,
    is_indented: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Whole,
    NoBegin,
    NoEnd,
}

impl Block {
    fn new(line: usize, label: &str, shape: Shape) -> Self {
        Self { line, label: label.to_owned(), body: String::new(), shape, is_indented: false }
    }

    fn decode<T: PemObject>(&self, what: &str) -> Result<T, String> {
        let Self { line, label, body, shape, .. } = self;
        if *shape != Shape::Whole {
            return Err(format!("the {what} at line {line} has no END line; is it cut off?"));
        }
        let body = body.replace("\\n", "").replace("\\r", "").replace([' ', '\t', '"'], "");
        let pem = format!("{DASHES}BEGIN {label}{DASHES}\n{body}\n{DASHES}END {label}{DASHES}\n");
        // The parser's error could quote a part of a key.
        T::from_pem_slice(pem.as_bytes())
            .map_err(|_| format!("the {what} at line {line} is damaged: it is not base64"))
    }
}

fn blocks(bytes: &[u8]) -> Vec<Block> {
    // PEM is ASCII. What is left without zeros, byte order marks and no-break spaces is the same in
    // every encoding, also in a file that was joined from several.
    let is_filler = |byte: &u8| matches!(byte, 0 | 0xef | 0xbb | 0xbf | 0xfe | 0xff | 0xc2 | 0xa0);
    let bytes: Vec<u8> = bytes.iter().copied().filter(|byte| !is_filler(byte)).collect();
    let text = String::from_utf8_lossy(&bytes).replace("\r\n", "\n");
    let mut blocks: Vec<Block> = Vec::new();
    for (line, mut rest) in (1..).zip(text.split(['\n', '\r'])) {
        let is_indented = skip_blanks(rest).len() < rest.len();
        loop {
            rest = skip_blanks(rest);
            let open = blocks.last_mut().filter(|block| block.shape == Shape::NoEnd);
            if let Some((label, after)) = marker(rest, "BEGIN ") {
                blocks.push(Block { is_indented, ..Block::new(line, label, Shape::NoEnd) });
                rest = after;
            } else if let Some((label, after)) = marker(rest, "END ") {
                match open.filter(|block| block.label == label) {
                    Some(block) => block.shape = Shape::Whole,
                    None => blocks.push(Block::new(line, label, Shape::NoBegin)),
                }
                rest = after;
            } else if let Some(block) = open.filter(|_| !rest.is_empty()) {
                let end = rest.find(DASHES).filter(|end| *end > 0).unwrap_or(rest.len());
                block.body.push_str(&rest[..end]);
                rest = &rest[end..];
            } else {
                break;
            }
        }
    }
    blocks
}

/// Skips blanks, double quotes, and line ends that are written as `\n` or `\r`.
fn skip_blanks(mut text: &str) -> &str {
    loop {
        text = text.trim_start_matches(|letter: char| letter.is_whitespace() || letter == '"');
        match text.strip_prefix("\\n").or_else(|| text.strip_prefix("\\r")) {
            Some(rest) => text = rest,
            None => return text,
        }
    }
}

/// Returns the label of a marker at the start of `text`, and what follows the marker.
fn marker<'a>(text: &'a str, kind: &str) -> Option<(&'a str, &'a str)> {
    text.strip_prefix(DASHES)?.strip_prefix(kind)?.split_once(DASHES)
}
