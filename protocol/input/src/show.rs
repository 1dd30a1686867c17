//! Makes the text of users safe for terminals and logs.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Maximum number of problems that one message lists.
const PROBLEMS_MAX: usize = 20;
/// How many characters `brief` keeps at each end of a text.
const KEPT: usize = 200;

/// Whether a character controls a terminal, ends a line, changes the direction of writing, or is
/// drawn as nothing (Unicode's default ignorable code points).
pub const fn is_hidden(letter: char) -> bool {
    matches!(
        letter as u32,
        0..=0x1f
            | 0x7f..=0x9f
            | 0xad
            | 0x34f
            | 0x61c
            | 0x115f..=0x1160
            | 0x17b4..=0x17b5
            | 0x180b..=0x180f
            | 0x200b..=0x200f
            | 0x2028..=0x202e
            | 0x2060..=0x206f
            | 0x3164
            | 0xfe00..=0xfe0f
            | 0xfeff
            | 0xffa0
            | 0xfff0..=0xfffb
            | 0x1_3430..=0x1_343f
            | 0x1_bca0..=0x1_bca3
            | 0x1_d173..=0x1_d17a
            | 0xe_0000..=0xe_0fff
    )
}

/// Escapes hidden characters as JSON does. So a line of JSON keeps its meaning.
pub fn printable(line: &str) -> Cow<'_, str> {
    // Without an early exit, this compares many bytes at a time.
    let is_plain = line.bytes().fold(true, |is_plain, byte| is_plain & matches!(byte, b' '..=b'~'));
    if is_plain || !line.contains(is_hidden) {
        return line.into();
    }
    let mut text = String::new();
    for letter in line.chars() {
        if is_hidden(letter) {
            for unit in letter.encode_utf16(&mut [0; 2]) {
                // Writing to a `String` cannot fail.
                let _ = write!(text, "\\u{unit:04x}");
            }
        } else {
            text.push(letter);
        }
    }
    text.into()
}

/// Returns two lowercase hexadecimal digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

/// Makes one printable line of a message that may quote a value of any length. Leaves out the middle
/// of a long one, because the rule that was broken follows the value.
pub fn brief(message: &str) -> String {
    let starts = || message.char_indices().map(|(at, _)| at);
    match (starts().nth(KEPT), starts().nth_back(KEPT)) {
        (Some(head), Some(tail)) if head + KEPT < tail => {
            format!("{}…{}", printable(&message[..head]), printable(&message[tail..]))
        }
        _ => printable(message).into_owned(),
    }
}

/// Returns the first problems in `brief`, and then the number of the others.
pub fn problems(all: impl ExactSizeIterator<Item = String>) -> Vec<String> {
    let more = all.len().saturating_sub(PROBLEMS_MAX);
    let first = all.take(PROBLEMS_MAX).map(|problem| brief(&problem));
    first.chain((more > 0).then(|| format!("and {more} more"))).collect()
}
