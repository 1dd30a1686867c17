//! Times as people type them: `500ms`, `1.5s`, `1m30s`, `2 min`, `1d`.

use std::time::Duration;

use humantime::DurationError;

/// Parses a time. Every number but 0 needs a unit. The result is rounded up to whole milliseconds, so
/// that a short time does not turn into none, and their number fits 64 bits.
pub fn parse(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let mut sum = Duration::ZERO;
    for term in terms(text) {
        let term = parse_term(term).map_err(|error| explain(text, &error))?;
        sum = sum.saturating_add(term);
    }
    let ms = sum.as_nanos().div_ceil(1_000_000);
    Ok(Duration::from_millis(ms.try_into().unwrap_or(u64::MAX)))
}

/// Splits in front of each number. Given the whole, humantime would read `1 5s` as 15 seconds.
fn terms(text: &str) -> Vec<&str> {
    let (mut terms, mut start, mut in_number) = (Vec::new(), 0, true);
    for (at, letter) in text.char_indices() {
        let is_number = letter.is_ascii_digit() || letter == '.';
        if is_number && !in_number {
            terms.push(&text[start..at]);
            start = at;
        }
        in_number = is_number;
    }
    terms.push(&text[start..]);
    terms
}

fn parse_term(term: &str) -> Result<Duration, DurationError> {
    // Scripts write the largest integer for "no limit", which overflows humantime's nanoseconds.
    if let Some(ms) = term.strip_suffix("ms").and_then(|number| number.parse().ok())
        && !term.starts_with('+')
    {
        return Ok(Duration::from_millis(ms));
    }
    // To humantime it is a month, but whoever types it means a minute.
    if term.trim_end().ends_with('M') {
        return Err(DurationError::UnknownUnit { start: 0, end: 0, unit: "M".into(), value: 0 });
    }
    humantime::parse_duration(term)
}

fn explain(text: &str, error: &DurationError) -> String {
    crate::show::brief(&match error {
        DurationError::UnknownUnit { unit, .. } if !unit.is_empty() => {
            format!("{unit:?} is no unit of time; use ms, s, m, h or d")
        }
        _ if text.starts_with(|first: char| first.is_ascii_digit())
            && text.parse::<f64>().is_ok() =>
        {
            format!("{text:?} has no unit; write {text}ms, {text}s or {text}m")
        }
        DurationError::NumberOverflow => format!("{text:?} is too long a time, or too precise"),
        _ => format!("{text:?} is not a time; write numbers with units, as in 15s, 1.5s or 1m30s"),
    })
}
