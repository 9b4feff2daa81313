//! Counts in messages.

use std::fmt::Display;

/// A count and its noun, which has a regular plural: `1 table`, `0 indexes`, `2 healthy copies`.
#[doc(hidden)]
#[must_use]
pub fn plural(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    match noun.strip_suffix('y') {
        _ if count == "1" => format!("1 {noun}"),
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{count} {stem}ies"),
        _ if noun.ends_with(['s', 'x']) => format!("{count} {noun}es"),
        _ => format!("{count} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::plural;

    #[test]
    fn only_one_is_singular() {
        let counts = [(1, "copy"), (2, "copy"), (0, "key"), (11, "index"), (2, "process")];
        assert_eq!(
            counts.map(|(count, noun)| plural(count, noun)),
            ["1 copy", "2 copies", "0 keys", "11 indexes", "2 processes"]
        );
    }
}
