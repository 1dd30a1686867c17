//! Times as people read them.

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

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

/// Parses a moment in the past, as in `10m` or `2026-01-31T10:15:00Z`. Returns how long ago it was.
pub(super) fn ago(text: &str) -> Result<Duration, String> {
    if !text.contains(':') {
        return leasehold_input::duration::parse(text);
    }
    let now_ms = wall_ms().map_err(|error| error.to_string())?;
    let ago_ms = now_ms.checked_sub(moment_ms(text)?);
    ago_ms.map(Duration::from_millis).ok_or_else(|| "this time is in the future".to_owned())
}

/// Parses what `ago` does, and moments in the future. Returns Unix milliseconds.
pub(super) fn moment_ms(text: &str) -> Result<u64, String> {
    if !text.contains(':') {
        let ago_ms = ago(text)?.as_millis().try_into().unwrap_or(u64::MAX);
        return Ok(wall_ms().map_err(|error| error.to_string())?.saturating_sub(ago_ms));
    }
    // What `utc` prints is accepted too.
    let moment = DateTime::parse_from_rfc3339(&text.replace(" UTC", "Z"))
        .map_err(|_| "write a time as in 10m or 2026-01-31T10:15:00Z")?;
    Ok(moment.timestamp_millis().max(0) as u64)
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
    fn a_duration_has_at_most_two_units() {
        let text = |ms| brief(Duration::from_millis(ms));
        assert_eq!([text(0), text(340), text(12_900)], ["0s", "340ms", "12s"]);
        assert_eq!([text(60_000), text(192_000)], ["1m", "3m 12s"]);
        assert_eq!([text(3_600_000), text(95_000_000)], ["1h", "1d 2h"]);
    }
}
