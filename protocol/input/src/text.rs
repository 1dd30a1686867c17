//! Encodings of text files.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};

/// The byte order mark of UTF-8, which many Windows programs put in front of a text.
pub const BOM: &[u8] = "\u{feff}".as_bytes();

/// Decodes UTF-8, or UTF-16 after its byte order mark. The mark stays, and each wrong byte becomes U+FFFD.
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    let encoding = Encoding::for_bom(bytes).map_or(UTF_8, |(marked, _)| marked);
    encoding.decode_without_bom_handling(bytes).0
}

/// Returns the number of the line in which the byte at `offset` is.
pub fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}
