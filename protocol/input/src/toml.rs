//! The text of a TOML file.

use std::path::Path;

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use crate::text::{decode, line_at};

/// Maximum number of keys; each part of a dotted one counts. The parser may need more than a kilobyte
/// for a key of two bytes.
const KEYS_MAX: usize = 200_000;

/// Reads a file in UTF-8 or UTF-16. Comments may be in any encoding that extends ASCII; the meaning
/// of such bytes elsewhere would be a guess.
///
/// Valid TOML is returned byte for byte, because nodes compare digests of it.
pub fn read(path: &Path) -> Result<String, String> {
    let text = decode(&crate::file::read(path)?).into_owned();
    let mut keys = 0;
    for token in Source::new(&text).lex() {
        let (kind, span) = (token.kind(), token.span());
        keys += usize::from(matches!(kind, TokenKind::Equals | TokenKind::Dot));
        if kind != TokenKind::Comment
            && let Some(at) = text[span.start()..span.end()].find(['\u{fffd}', '\0'])
        {
            let line = line_at(&text, span.start() + at);
            return Err(format!("line {line} is not in UTF-8; save the file as UTF-8"));
        }
    }
    if keys > KEYS_MAX {
        return Err(format!("the file has more than the limit of {KEYS_MAX} keys"));
    }
    Ok(text)
}

/// Returns each comment with its offset. A comment begins with its `#`.
pub fn comments(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let tokens = Source::new(text).lex().filter(|token| token.kind() == TokenKind::Comment);
    tokens.map(|token| (token.span().start(), &text[token.span().start()..token.span().end()]))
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
