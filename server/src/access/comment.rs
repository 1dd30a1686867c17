//! Tells the comments of a permissions file that revoke credentials from those that are prose.
//!
//! Invariant: a comment that looks like a revocation is never taken for prose.

use toml::de::DeValue;

use super::file::{NODE_PREFIX, SINCE_LINE, WITHDRAWN_LINE, WITHDRAWN_RIGHT_LINE, hash, unix_time};
use super::identify::SPIFFE;

/// However its keyword is misspelt, a revocation has a date or a hash, and so at least this many digits.
const VALUE_DIGITS_MIN: usize = 6;

/// What a comment means.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Comment<'a> {
    Prose,
    /// The certificates of this identity or node are refused if they start before this Unix time.
    Since(&'a str, i64),
    /// The access token with this hash is refused.
    Withdrawn([u8; 32]),
    /// An earlier file has granted the right with this hash.
    WithdrawnRight([u8; 32]),
    /// It looks like a revocation, but its meaning would be a guess.
    Unreadable,
}

impl<'a> Comment<'a> {
    /// Reads a comment, which begins with its `#`.
    pub(super) fn read(comment: &'a str) -> Self {
        let words = comment.trim_start_matches(|letter: char| !letter.is_alphanumeric());
        let marks = &comment[..comment.len() - words.len()];
        let (keyword, value) = first_word(words);
        let is_keyword_of =
            |line: &str| line.trim_matches(['#', '!', ' ']).eq_ignore_ascii_case(keyword);
        let revocation = if is_keyword_of(SINCE_LINE) {
            Self::since(value)
        } else if is_keyword_of(WITHDRAWN_LINE) {
            hash(value).map(Self::Withdrawn)
        } else if is_keyword_of(WITHDRAWN_RIGHT_LINE) {
            hash(value).map(Self::WithdrawnRight)
        } else {
            None
        };
        let has_keyword =
            [SINCE_LINE, WITHDRAWN_LINE, WITHDRAWN_RIGHT_LINE].into_iter().any(is_keyword_of);
        let has_value = words.bytes().filter(u8::is_ascii_digit).count() >= VALUE_DIGITS_MIN;
        let is_marked = marks.split_whitespace().collect::<String>() == "#!";
        match revocation {
            Some(revocation) if is_marked => revocation,
            // Its mark may be mistyped, or somebody may have meant to switch it off.
            Some(_) => Self::Unreadable,
            None if marks.contains('!') && has_keyword || is_marked && has_value => {
                Self::Unreadable
            }
            None => Self::Prose,
        }
    }

    fn since(value: &'a str) -> Option<Self> {
        let (name, time) = first_word(value);
        let is_name = match name.strip_prefix(NODE_PREFIX) {
            Some(id) => id.parse::<u64>().is_ok(),
            None if name.starts_with(SPIFFE) => true,
            None => name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)),
        };
        let time = unix_time(&DeValue::String(time.into()))?;
        is_name.then_some(Self::Since(name, time))
    }
}

/// Returns the first word, and the rest without the blanks around it.
fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim())
}

#[cfg(test)]
mod tests {
    use crate::access::{parse, parse_accepted};

    const TIME: &str = "1970-01-01T00:01:00Z";

    #[test]
    fn a_revocation_is_obeyed_however_it_is_laid_out() {
        for text in [
            format!("\u{feff}#!certificates-since ci {TIME}\r\n[ci]"),
            format!("[ci]\n\t #! certificates-since  ci\t{TIME} "),
            format!("[ci]\n# !Certificates-Since\u{a0}ci {TIME}"),
            format!("[ci] #!certificates-since ci {TIME}"),
            "[ci]\n#!certificates-since ci 1970-01-01 00:01:00Z".to_owned(),
        ] {
            assert_eq!(
                parse(&text).unwrap().named("ci").unwrap().certificates_since,
                Some(60),
                "{text}"
            );
        }
        let hash = "a1".repeat(32);
        let text = format!("[ci]\ntoken-sha256 = '{hash}' #! withdrawn-token {hash}");
        assert_eq!(parse(&text).unwrap().tokens().count(), 0);
    }

    #[test]
    fn what_only_looks_like_a_revocation_is_refused_unless_a_policy_has_it_already() {
        let hash = "a1".repeat(32);
        for line in [
            format!("#!certificate-since ci {TIME}"),
            format!("#!certificates_since ci {TIME}"),
            format!("#!certificates-since = {TIME}"),
            format!("#!certificates-since \"ci\" {TIME}"),
            format!("#!certificates-since node/three {TIME}"),
            format!("#certificates-since ci {TIME}"),
            format!("#!revoked-token {hash}"),
            format!("#!withdrawn-token {hash} {hash}"),
            format!("# withdrawn-token {hash}"),
            format!("##!withdrawn-token {hash}"),
            "#!withdrawn-token".to_owned(),
        ] {
            let text = format!("[ci]\n{line}\n");
            let problems = parse(&text).expect_err(&line).concat();
            assert!(problems.starts_with("line 2: it looks like a revocation"), "{problems}");
            assert!(parse_accepted(&text).unwrap().named("ci").is_some());
        }
    }

    #[test]
    fn prose_revokes_nothing() {
        for line in [
            "#!!! Written by Ansible 2.19, do not edit",
            "#! Ask the platform team first",
            "#! see ticket 123",
            "# Keep the #!withdrawn-token lines, 2 so far",
            "# certificates-since = 2026-01-31T12:00:00Z",
            "# certificates-since is set by `tenant revoke`",
        ] {
            assert!(parse(&format!("[ci]\n{line}")).expect(line).revoked().since.is_empty());
        }
    }
}
