//! Files that hold one secret: the cluster secret, or an access token.
//!
//! A secret is any bytes, so a byte order mark or a blank at its start is a part of it.

use std::path::Path;

use crate::text::{BOM, decode};

/// Reads a secret: all bytes of the file but the blanks and line ends at its end.
pub fn read(path: &Path) -> Result<Vec<u8>, String> {
    Ok(crate::file::read_credentials(path)?.trim_ascii_end().to_vec())
}

/// Returns the text that an editor shows of a secret, if the secret has further bytes. A binary
/// secret has no such text, whatever it begins with.
pub fn visible(secret: &[u8]) -> Option<Vec<u8>> {
    let text = decode(secret);
    // In big-endian UTF-16, `read` has cut off half of the last line end.
    let text = text.trim_start_matches('\u{feff}').trim_end_matches('\u{fffd}').trim();
    let is_text = !text.is_empty() && text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    (is_text && text.as_bytes() != secret).then(|| text.into())
}

/// Says what a secret has beside its visible text, if anything.
pub fn doubt(secret: &[u8]) -> Option<&'static str> {
    visible(secret)?;
    Some(if secret.contains(&0) {
        "is in UTF-16, so it differs from the same text in UTF-8"
    } else if secret.starts_with(BOM) {
        "begins with a byte order mark (BOM), which counts as a part of the secret"
    } else if secret[0].is_ascii_whitespace() {
        "begins with a blank or an empty line, which counts as a part of the secret"
    } else {
        "has an invisible character at its start or end, which counts as a part of the secret"
    })
}
