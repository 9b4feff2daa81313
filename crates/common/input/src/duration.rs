//! Durations: `500ms`, `5m`, `1.5h`, `1h 30min`, `7 days`. A bare number is in the option's own unit.

use std::time::Duration;

use crate::text::{has_split_number, quoted};

/// Longer durations are cut to this, a century: it means "never", and adding it to a clock cannot overflow.
pub const LONGEST: Duration = Duration::from_secs(100 * 365 * 86_400);

/// Parses a duration whose bare number means seconds.
///
/// # Errors
/// When it is no duration.
pub fn seconds(text: &str) -> Result<Duration, String> {
    parse(text, Duration::from_secs, "seconds")
}

/// Parses a duration whose bare number means milliseconds.
///
/// # Errors
/// When it is no duration.
pub fn milliseconds(text: &str) -> Result<Duration, String> {
    parse(text, Duration::from_millis, "milliseconds")
}

/// The duration in a spelling that the parsers read back exactly, such as `1m 30s`.
#[must_use]
pub fn format(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}

/// Like [`format()`], but whole days read `35d`, not `1month 4days 13h 26m 24s`.
#[doc(hidden)]
#[must_use]
pub fn in_days(duration: Duration) -> String {
    match duration.as_secs() / 86_400 {
        days if days == 0 || duration != Duration::from_secs(days * 86_400) => format(duration),
        days => format!("{days}d"),
    }
}

fn parse(text: &str, bare: fn(u64) -> Duration, bare_unit: &str) -> Result<Duration, String> {
    let invalid = || {
        let text = quoted(text);
        format!("{text} is not a duration; use {bare_unit} or a unit, such as 500ms, 30s, 5m or 2h")
    };
    let trimmed = text.trim();
    if trimmed.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err(format!("{} is ambiguous; use m for minutes or d for days", quoted(text)));
    }
    let mut spelled = trimmed.strip_prefix('+').unwrap_or(trimmed).to_lowercase().replace('_', "");
    if let Ok(number) = spelled.parse() {
        return Ok(bare(number).min(LONGEST));
    }
    if spelled.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        spelled.push_str(bare_unit);
    }
    for (long, short) in [("milliseconds", "ms"), ("millisecond", "ms"), ("microseconds", "us")] {
        spelled = spelled.replace(long, short);
    }
    if spelled.starts_with('.') {
        spelled.insert(0, '0');
    }
    if has_split_number(&spelled) {
        return Err(invalid());
    }
    // The library panics on a sum of exactly 2^64 seconds. No such sum fits these bounds.
    let is_long = |digits: &str| digits.len() > 10;
    if spelled.len() > 100 || spelled.split(|c: char| !c.is_ascii_digit()).any(is_long) {
        return Err(invalid());
    }
    humantime::parse_duration(&spelled).map(|parsed| parsed.min(LONGEST)).map_err(|_| invalid())
}
