//! Times as people read them.

use std::io;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::format::ParseErrorKind;
use chrono::{DateTime, Utc};

/// The wall clock in Unix milliseconds; fails if it is before 1970.
#[expect(clippy::disallowed_methods, reason = "the command line has no Clock seam")]
pub(super) fn wall_ms() -> io::Result<u64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_err(io::Error::other)?;
    Ok(now.as_millis() as u64)
}

/// How long something has lasted that began at this time of the cluster's wall clock.
pub(super) fn lasted(since_ms: u64) -> String {
    let now_ms = wall_ms().unwrap_or(since_ms);
    brief(Duration::from_millis(now_ms.saturating_sub(since_ms)))
}

/// Parses the start of a period, as in `10m`, `2026-01-31` or `2026-01-31T10:15:00Z`. Returns how long ago
/// it was.
pub(super) fn ago(text: &str) -> Result<Duration, String> {
    if !is_on_calendar(text) {
        return leasehold_input::duration::parse(text);
    }
    let now_ms = wall_ms().map_err(|error| error.to_string())?;
    let ago_ms = now_ms.checked_sub(*span_ms(text)?.start());
    let in_future = || format!("this time is in the future; it is {} now", utc(now_ms));
    ago_ms.map(Duration::from_millis).ok_or_else(in_future)
}

/// Parses the end of a period, which may be in the future. A date includes its whole day. Returns Unix
/// milliseconds.
pub(super) fn moment_ms(text: &str) -> Result<u64, String> {
    if is_on_calendar(text) {
        return Ok(*span_ms(text)?.end());
    }
    let ago_ms = ago(text)?.as_millis().try_into().unwrap_or(u64::MAX);
    Ok(wall_ms().map_err(|error| error.to_string())?.saturating_sub(ago_ms))
}

/// Like `moment_ms`, but a whole day is no answer.
pub(super) fn instant_ms(text: &str) -> Result<u64, String> {
    if is_on_calendar(text) && !text.contains(':') {
        return Err("add the time of day, as in 2026-01-31T10:15:00Z".to_owned());
    }
    moment_ms(text)
}

/// Whether it is meant as a date or a time of day, in any notation, and not as a duration.
fn is_on_calendar(text: &str) -> bool {
    let is_dotted_date = text.split('.').filter(|part| part.parse::<u16>().is_ok()).count() == 3;
    text.trim_start_matches('-').contains([':', '-', '/']) || is_dotted_date
}

/// Returns the Unix milliseconds that a day in UTC covers, or the one of a moment.
fn span_ms(text: &str) -> Result<RangeInclusive<u64>, String> {
    const DAY_MS: u64 = 86_400_000;
    let is_day = !text.contains(':');
    // What `utc` prints is accepted too.
    let full = if is_day { format!("{text}T00:00:00Z") } else { text.replace(" UTC", "Z") };
    let start = DateTime::parse_from_rfc3339(&full).map_err(|error| match error.kind() {
        ParseErrorKind::OutOfRange => {
            "there is no such date or time; the order is year, month, day"
        }
        _ => "write a time as in 10m, 2026-01-31 or 2026-01-31T10:15:00Z",
    })?;
    let start_ms = start.timestamp_millis().max(0) as u64;
    Ok(start_ms..=if is_day { start_ms + DAY_MS - 1 } else { start_ms })
}

/// A duration in its two largest units, as in `3m 12s`.
pub(super) fn brief(time: Duration) -> String {
    let seconds = time.as_secs();
    let two = |large: u64, unit: &str, small: u64, rest: &str| match small {
        0 => format!("{large}{unit}"),
        small => format!("{large}{unit} {small}{rest}"),
    };
    match seconds {
        0 if !time.is_zero() => format!("{}ms", time.as_millis()),
        0..60 => format!("{seconds}s"),
        60..3_600 => two(seconds / 60, "m", seconds % 60, "s"),
        3_600..86_400 => two(seconds / 3_600, "h", seconds / 60 % 60, "m"),
        _ => two(seconds / 86_400, "d", seconds / 3_600 % 24, "h"),
    }
}

/// Formats Unix milliseconds as a date and time.
pub(super) fn utc(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).format("%Y-%m-%d %H:%M:%S UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_by_the_calendar() {
        assert_eq!(utc(0), "1970-01-01 00:00:00 UTC");
        assert_eq!(utc(951_782_399_000), "2000-02-28 23:59:59 UTC");
        assert_eq!(utc(951_782_400_000), "2000-02-29 00:00:00 UTC");
        assert_eq!(utc(1_709_251_200_000), "2024-03-01 00:00:00 UTC");
        assert_eq!(utc(4_102_444_800_999), "2100-01-01 00:00:00 UTC");
    }

    #[test]
    fn a_date_is_a_whole_day_in_utc_and_a_wrong_one_is_named() {
        assert_eq!(span_ms("2000-02-29"), Ok(951_782_400_000..=951_868_799_999));
        assert_eq!(moment_ms("2000-02-29"), Ok(951_868_799_999));
        assert_eq!(moment_ms("2000-02-29 00:00:00 UTC"), Ok(951_782_400_000));
        assert_eq!(ago("1.5s"), Ok(Duration::from_millis(1500)));
        for (text, why) in [
            ("2001-02-29", "no such date"),
            ("01/02/2001", "2026-01-31 or"),
            ("1.2.2001", "2026-01-31 or"),
            ("01-02-03", "2026-01-31 or"),
            ("9999-01-01", "in the future"),
        ] {
            assert!(ago(text).unwrap_err().contains(why), "{text}");
        }
    }

    #[test]
    fn a_duration_has_at_most_two_units() {
        let text = |ms| brief(Duration::from_millis(ms));
        assert_eq!([text(0), text(340), text(12_900)], ["0s", "340ms", "12s"]);
        assert_eq!([text(60_000), text(192_000)], ["1m", "3m 12s"]);
        assert_eq!([text(3_600_000), text(95_000_000)], ["1h", "1d 2h"]);
    }
}
