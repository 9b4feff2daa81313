//! Sizes: `64MB`, `1.5GB`, `8Gi`, `8388608`. Every unit is a power of 1024, as in PostgreSQL.

use crate::text::{has_split_number, quoted};

/// Parses a size. A bare number is bytes; a fraction of a unit is rounded to the nearest byte.
///
/// # Errors
/// When it is no size, or does not fit 64 bits.
pub fn parse(text: &str) -> Result<u64, String> {
    let invalid = || {
        format!("{} is not a size; use bytes or a unit, such as 64MB, 1.5GB or 8Gi", quoted(text))
    };
    let lower = text.trim().to_ascii_lowercase();
    let unit_at = lower.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(lower.len());
    let (number, unit) = lower.split_at(unit_at);
    let unit = if matches!(unit, "byte" | "bytes") { "b" } else { unit };
    let prefix = unit.strip_suffix('b').unwrap_or(unit);
    let is_bytes = prefix.is_empty();
    let is_unit = matches!(prefix.strip_suffix('i').unwrap_or(prefix), "k" | "m" | "g" | "t" | "p");
    let is_number = number.contains(|c: char| c.is_ascii_digit()) && !has_split_number(number);
    // `1.5` is a size whose unit was forgotten, not two bytes.
    if !is_number || !(is_unit || is_bytes && !number.contains('.')) {
        return Err(invalid());
    }
    // The library's arithmetic overflows on a 21st digit.
    if number.bytes().filter(u8::is_ascii_digit).count() > 20 {
        return Err(format!("{} has too many digits for a size", quoted(text)));
    }
    let zero = if number.starts_with('.') { "0" } else { "" };
    let binary = parse_size::Config::new().with_binary();
    binary.parse_size(format!("{zero}{}{unit}", number.trim_end())).map_err(|error| match error {
        parse_size::Error::PosOverflow => format!("{} is too large a size", quoted(text)),
        _ => invalid(),
    })
}

/// A size for display, rounded down to two to four digits.
#[must_use]
pub fn format(bytes: u64) -> String {
    for (unit, shift) in [("TB", 40), ("GB", 30), ("MB", 20), ("kB", 10)] {
        let whole = bytes >> shift;
        if whole >= 10 {
            return format!("{whole}{unit}");
        }
        if whole > 0 {
            let tenths = ((bytes >> (shift - 10)) & 1023) * 10 / 1024;
            return format!("{whole}.{tenths}{unit}");
        }
    }
    format!("{bytes}B")
}
