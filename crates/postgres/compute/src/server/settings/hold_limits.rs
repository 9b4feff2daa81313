//! Checks values of `sixfold.replica_hold_time` and `sixfold.replica_hold_percent`. Only a server with the preload
//! library knows these settings, so a stock `postgres -C` would accept anything.

use seam::worker::hold::{PERCENT, Setting, TIME};

const TIME_UNITS: [(&str, i32); 5] = [("", 1), ("s", 1), ("min", 60), ("h", 3600), ("d", 86_400)];

/// Why the value is refused, if the setting is one of these or a misspelling. The name is in lower case.
pub(crate) fn refusal(name: &str, value: &str) -> Option<&'static str> {
    let is_bad = |setting: &Setting, units: &[(&str, i32)]| {
        name.as_bytes() == setting.name.to_bytes()
            && parse(value, units).is_none_or(|value| !setting.range.contains(&value))
    };
    let is_known = [TIME, PERCENT].iter().any(|setting| name.as_bytes() == setting.name.to_bytes());
    if name.starts_with("sixfold.replica_") && !is_known {
        Some(
            "there is no such setting; use sixfold.replica_hold_time or sixfold.replica_hold_percent",
        )
    } else if is_bad(&TIME, &TIME_UNITS) {
        Some("use a whole number of s, min, h or d, from 1s to 7d")
    } else {
        is_bad(&PERCENT, &[("", 1)]).then_some("use a whole number from 0 to 90")
    }
}

/// A decimal number with one of these units.
fn parse(value: &str, units: &[(&str, i32)]) -> Option<i32> {
    let unit = value.trim_start_matches(|letter: char| letter.is_ascii_digit());
    let digits = value.strip_suffix(unit)?;
    let (_, factor) = units.iter().find(|(name, _)| *name == unit.trim_matches(' '))?;
    // PostgreSQL would read it as octal.
    let is_decimal = digits == "0" || !digits.starts_with('0');
    digits.parse::<i32>().ok().filter(|_| is_decimal)?.checked_mul(*factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_the_server_reads_alike_are_accepted() {
        let time = |value| refusal("sixfold.replica_hold_time", value).is_none();
        assert!(["1", "90s", "30 min", "12h", "7d"].into_iter().all(time));
        let bad =
            ["", "0", "-1", "8d", "1H", "5m", "010", "1.5h", "h", "99999999d", "1h 5min", "٣"];
        assert_eq!(bad.into_iter().find(|value| time(value)), None);
        let percent = |value| refusal("sixfold.replica_hold_percent", value).is_none();
        assert!(percent("0") && percent("90"));
        assert!(!percent("91") && !percent("25%") && !percent("1h"));
        assert_eq!(refusal("work_mem", "x"), None);
        assert!(refusal("sixfold.replica_hold_tme", "1h").is_some());
    }

    #[test]
    fn any_text_is_a_number_that_it_begins_with_or_none() {
        let alphabet = ['0', '9', 'd', 's', ' ', '-', 'é'];
        for seed in 0..alphabet.len().pow(5) {
            let pick = |at: u32| alphabet[seed / alphabet.len().pow(at) % alphabet.len()];
            let text: String = (0..5).map(pick).collect();
            if let Some(seconds) = parse(&text, &TIME_UNITS) {
                let number = if text.contains('d') { seconds / 86_400 } else { seconds };
                assert!(text.starts_with(&number.to_string()), "{text}");
            }
        }
    }
}
