//! The text of a TOML file.

use std::path::Path;

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use crate::text::{line_at, to_utf8};

/// Maximum number of keys; each part of a dotted one counts. The parser may need more than a kilobyte
/// for a key of two bytes.
const KEYS_MAX: usize = 200_000;

/// Reads a file in UTF-8 or UTF-16. Comments may be in any encoding that extends ASCII; the meaning
/// of such bytes elsewhere would be a guess.
///
/// Valid TOML is returned byte for byte, because nodes of all releases compare digests of it.
pub fn read(path: &Path) -> Result<String, String> {
    let bytes = crate::file::read(path)?;
    let (mut text, mut replaced) = (String::new(), Vec::new());
    for chunk in to_utf8(&bytes)?.utf8_chunks() {
        text.push_str(chunk.valid());
        if !chunk.invalid().is_empty() {
            replaced.push(text.len());
            text.push('?');
        }
    }
    if !text.contains('\n') {
        text = text.replace('\r', "\n");
    }
    let kinds = Source::new(&text).lex().map(|token| token.kind());
    if kinds.filter(|kind| matches!(kind, TokenKind::Equals | TokenKind::Dot)).count() > KEYS_MAX {
        return Err(format!("the file has more than the limit of {KEYS_MAX} keys"));
    }
    match first_outside_comments(&text, &replaced) {
        None => Ok(text),
        Some(at) => {
            Err(format!("line {} is not in UTF-8; save the file as UTF-8", line_at(&text, at)))
        }
    }
}

/// Returns the first of the ascending `offsets` that is in no comment.
fn first_outside_comments(text: &str, offsets: &[usize]) -> Option<usize> {
    let comments = Source::new(text).lex().filter(|token| token.kind() == TokenKind::Comment);
    let mut comments = comments.map(|token| token.span()).peekable();
    offsets.iter().copied().find(|at| {
        while comments.next_if(|comment| comment.end() <= *at).is_some() {}
        comments.peek().is_none_or(|comment| *at < comment.start())
    })
}

/// Describes a syntax error at `offset` without quoting the line, which may hold a secret. Names a
/// character there that looks like another or like none, as word processors and web pages leave them.
pub fn explain(text: &str, offset: usize, message: &str) -> String {
    let start = text.get(..offset).and_then(|before| before.rfind('\n')).map_or(0, |end| end + 1);
    let line = text[start..].lines().next().unwrap_or_default();
    let line = if start == 0 { line.trim_start_matches('\u{feff}') } else { line };
    let mut code = line.chars().take_while(|letter| *letter != '#');
    let odd = code.find(|letter| {
        matches!(letter, '\u{a0}' | '\u{2010}'..='\u{201f}' | '\u{202f}' | '\u{2212}')
            || *letter != '\t' && crate::show::is_hidden(*letter)
    });
    let message = crate::show::brief(message);
    match odd {
        Some(odd) => format!("{message} (the line has the character U+{:04X})", u32::from(odd)),
        None => message,
    }
}
