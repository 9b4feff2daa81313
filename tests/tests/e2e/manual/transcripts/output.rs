//! Compares the output that a page shows with what a command printed.
//!
//! Lines are compared as words and punctuation. Spaces, empty lines and the lengths of rules do not count, and neither do
//! values that vary from run to run: numbers with their units, times, log positions, ids and keys.

/// On a line of its own it stands for any lines, and at the end of a line for the rest of that line.
const OMISSION: &str = "...";
/// The token for every value that varies.
const VALUE: &str = "#";
const UNITS: &[&str] = &[
    "B", "kB", "KB", "MB", "GB", "TB", "KiB", "MiB", "GiB", "TiB", "byte", "bytes", "ns", "us",
    "µs", "ms", "s", "sec", "second", "seconds", "min", "minute", "minutes", "h", "hour", "hours",
];
const DATE_WORDS: &[&str] = &[
    "Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun", "Jan", "Feb", "Mar", "Apr", "May", "Jun",
    "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];

/// Splits a line into words and single other characters, each with whether a space comes before it.
fn split(line: &str) -> Vec<(bool, &str)> {
    let mut parts = Vec::new();
    for mut rest in line.split_whitespace() {
        let mut is_spaced = true;
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|letter: char| !letter.is_alphanumeric()).unwrap_or(rest.len());
            let (part, after) = rest.split_at(word.max(first.len_utf8()));
            parts.push((is_spaced, part));
            (is_spaced, rest) = (false, after);
        }
    }
    parts
}

fn is_hexadecimal(word: &str) -> bool {
    word.chars().all(|letter| letter.is_ascii_hexdigit())
}

/// The ids of keys and volumes in these lines.
pub fn ids(lines: &[String]) -> impl Iterator<Item = &str> {
    let words = lines.iter().flat_map(|line| split(line)).map(|(_, word)| word);
    words.filter(|word| word.len() >= 16 && is_hexadecimal(word))
}

fn is_value(word: &str) -> bool {
    let is_id = word.len() >= 6 && is_hexadecimal(word);
    let is_key = word.len() >= 32 || (word.len() >= 20 && !word.contains(char::is_lowercase));
    // Which of the nodes a1 to c3 gets a task depends on random ids.
    let is_node = matches!(word.as_bytes(), [b'a'..=b'c', b'1'..=b'3']);
    let is_number = word.starts_with(|letter: char| letter.is_ascii_digit());
    is_number || is_id || is_key || is_node || DATE_WORDS.contains(&word)
}

/// Whether this is a part of a duration such as `1m 30s`.
fn is_duration(word: &str) -> bool {
    let unit = word.trim_start_matches(|letter: char| letter.is_ascii_digit());
    unit != word && ["h", "m", "s", "ms", "us", "ns"].contains(&unit)
}

/// The tokens of a line that count.
fn tokens(line: &str) -> Vec<&str> {
    let parts = split(line);
    let mut tokens = Vec::new();
    for (index, &(is_spaced, part)) in parts.iter().enumerate() {
        let (was_spaced, previous) = index.checked_sub(1).map_or((true, ""), |at| parts[at]);
        let is_joined = !is_spaced && !was_spaced;
        match tokens[..] {
            // The rest of 1.5, 12:30:05, 0/FFA0 or a UUID.
            [.., VALUE, "." | "," | ":" | "/" | "-"]
                if is_joined && (is_value(part) || is_hexadecimal(part)) =>
            {
                tokens.pop();
            }
            // The number in a name such as local-2 does not vary.
            [.., name, "-"]
                if is_joined && part.len() <= 2 && name.starts_with(char::is_alphabetic) =>
            {
                tokens.push(part);
            }
            [.., VALUE]
                if UNITS.contains(&part) || (is_duration(previous) && is_duration(part)) => {}
            // A rule is as long as its column is wide.
            [.., "-", "-"] if part == "-" => {}
            _ if is_value(part) => tokens.push(VALUE),
            // 1 row, 2 rows; 1 process, 2 processes.
            [.., VALUE] => tokens.push(part.trim_end_matches(['e', 's'])),
            _ => tokens.push(part),
        }
    }
    tokens
}

fn is_omission(line: &str) -> bool {
    line.trim() == OMISSION
}

fn line_matches(shown: &str, printed: &str) -> bool {
    match shown.trim_end().strip_suffix(OMISSION) {
        Some(start) => tokens(printed).starts_with(&tokens(start)),
        None => tokens(shown) == tokens(printed),
    }
}

fn filled(lines: &[String]) -> Vec<&str> {
    lines.iter().map(String::as_str).filter(|line| !line.trim().is_empty()).collect()
}

/// Whether the page shows what was printed.
pub fn matches(shown: &[String], printed: &[String]) -> bool {
    let printed = filled(printed);
    // The numbers of printed lines that the shown lines so far can stand for, in ascending order.
    let mut counts = vec![0];
    for line in filled(shown) {
        counts = match counts.first() {
            Some(&least) if is_omission(line) => (least..=printed.len()).collect(),
            _ => {
                let fits =
                    |at: &usize| printed.get(*at).is_some_and(|next| line_matches(line, next));
                counts.into_iter().filter(fits).map(|at| at + 1).collect()
            }
        };
    }
    counts.contains(&printed.len())
}

/// A stretch in which no shown line was printed, and the pair of matching lines that ends it.
struct Stretch<'a> {
    shown: Vec<&'a str>,
    printed: &'a [String],
    end: Option<(&'a str, &'a str)>,
}

impl Stretch<'_> {
    fn is_omitted(&self) -> bool {
        matches!(self.shown[..], [only] if is_omission(only))
    }
}

/// Pairs each shown line with the next printed line that matches it.
fn align<'a>(shown: &'a [String], mut printed: &'a [String]) -> Vec<Stretch<'a>> {
    let (mut stretches, mut unpaired) = (Vec::new(), Vec::new());
    for line in filled(shown) {
        match printed.iter().position(|next| !is_omission(line) && line_matches(line, next)) {
            Some(at) => {
                let (shown, end) = (std::mem::take(&mut unpaired), Some((line, &*printed[at])));
                stretches.push(Stretch { shown, printed: &printed[..at], end });
                printed = &printed[at + 1..];
            }
            None => unpaired.push(line),
        }
    }
    stretches.push(Stretch { shown: unpaired, printed, end: None });
    stretches
}

/// The printed lines, less what the page leaves out between lines that still match.
pub fn keep_omissions(shown: &[String], printed: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    for stretch in align(shown, printed) {
        if stretch.is_omitted() {
            lines.push(stretch.shown[0].to_owned());
        } else {
            lines.extend_from_slice(stretch.printed);
        }
        let end = stretch.end.map(|(old, new)| if old.ends_with(OMISSION) { old } else { new });
        lines.extend(end.map(str::to_owned));
    }
    lines
}

/// Both outputs, with `-` before the lines that are only shown and `+` before those that were only printed.
pub fn difference(shown: &[String], printed: &[String]) -> String {
    let mut lines = Vec::new();
    for stretch in align(shown, printed) {
        if stretch.is_omitted() {
            lines.push(format!("  {OMISSION}"));
        } else {
            lines.extend(stretch.shown.iter().map(|line| format!("- {line}")));
            lines.extend(filled(stretch.printed).iter().map(|line| format!("+ {line}")));
        }
        lines.extend(stretch.end.map(|(_, line)| format!("  {line}")));
    }
    lines.join("\n")
}

fn lines(text: &str) -> Vec<String> {
    text.lines().map(str::to_owned).collect()
}

#[test]
fn values_and_padding_may_differ() {
    for (shown, printed) in [
        ("stored  1.5MB (images: 1)", "stored 980kB (images: 12)"),
        ("took 0.4 s, 512 bytes", "took 1 minute, 1.2 MB"),
        ("behind by 2s", "behind by 1m 3s 20ms"),
        ("to 2026-03-01T14:02:30Z, LSN 0/1A2B3C8", "to 2027-11-21T04:00:01.25Z, LSN 1/FFA0"),
        ("Sun Mar  1 14:02:30 2026", "Fri Jan 18 09:00:00 2027"),
        ("volume main (0f3a9c1e)", "volume main (deadbeef)"),
        ("id 123e4567-e89b-12d3-a456-426614174000", "id aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee"),
        ("key SXFKAAAABBBBCCCCDDDD", "key SXFK7Q2ZP0XW9K3M1TRV"),
        ("on node a1, 127.0.0.1:5432", "on node c2, 127.21.56.1:6000"),
        ("(1 process)", "(8 processes)"),
        ("rds:main-2026-03-01", "rds:main-2027-12-31"),
        (" n | t\n---+---\n(1 row)", "   n   | t\n-------+---\n\n(2 rows)"),
    ] {
        assert!(matches(&lines(shown), &lines(printed)), "{shown} and {printed}");
    }
}

#[test]
fn another_word_column_or_line_does_not_match() {
    for (shown, printed) in [
        ("local-1  writer  ready", "local-1  replica  ready"),
        ("local-1 is the writer", "local-2 is the writer"),
        ("6 copies in 3 zones", "6 copies in 3 hosts"),
        ("up", "Up"),
        ("safe: yes", "safe? yes"),
        ("name  state", "name  role  state"),
        ("name  state", "state  name"),
        ("a1  12  5MB", "a1  5MB"),
        ("lag 3 ms", "lag -"),
        ("one\ntwo", "one"),
        ("one", "one\ntwo"),
        ("one\ntwo", "two\none"),
        ("", "one"),
    ] {
        assert!(!matches(&lines(shown), &lines(printed)), "{shown} and {printed}");
    }
}

#[test]
fn an_omission_stands_for_any_lines_or_the_rest_of_one() {
    let printed = lines("one\ntwo and more\none\nthree");
    for (shown, expected) in [
        ("...", true),
        ("one\n...", true),
        ("...\none\nthree", true),
        ("one\n...\ntwo ...\n...\nthree\n...", true),
        ("...\none", false),
        ("...\nthree\n...\none\n...", false),
        ("one\ntwo or ...\n...", false),
    ] {
        assert_eq!(matches(&lines(shown), &printed), expected, "{shown}");
    }
}

#[test]
fn a_regenerated_output_keeps_the_omissions_between_unchanged_lines() {
    let shown = lines("head 1\n...\nmiddle ...\nold\n...");
    let printed = lines("head 2\nleft out\nmiddle of it\nnew\n\nlast");
    assert_eq!(keep_omissions(&shown, &printed), lines("head 2\n...\nmiddle ...\nnew\n\nlast"));
    assert_eq!(
        difference(&shown, &printed),
        "  head 2\n  ...\n  middle of it\n- old\n- ...\n+ new\n+ last"
    );
}
