//! Encodings of text files.

use std::borrow::Cow;

/// The byte order mark of UTF-8, which many Windows programs put in front of a text.
pub const BOM: &[u8] = "\u{feff}".as_bytes();

/// Whether a text is in UTF-16: it begins with that byte order mark, or with an ASCII character of
/// two bytes.
pub fn is_utf16(bytes: &[u8]) -> bool {
    byte_order(bytes).is_some()
}

fn byte_order(bytes: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match bytes {
        [0xff, 0xfe, ..] | [1..0x80, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..0x80, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

/// Converts UTF-16 to UTF-8, and leaves all else as it is.
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    let Some(unit) = byte_order(bytes) else { return Ok(bytes.into()) };
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    match text {
        Ok(text) if rest.is_empty() && !text.contains('\0') => Ok(text.into_bytes().into()),
        _ => Err("the file is neither in UTF-8 nor in UTF-16; save it as UTF-8".to_owned()),
    }
}

/// Returns the number of the line in which the byte at `offset` is.
pub fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}
