//! Only `quorum` and `protocol` know how many members make a quorum (`quorum` Q1); other product code asks `quorum`.
//!
//! The check reads text, so it finds the usual spellings: a quorum-size constant, a constant that is described as one,
//! and a count of members that is compared with a number. Tests, the simulator and the model count for themselves.

use super::product_code;

const EXEMPT: &[&str] = &[
    "crates/common/types/src/limits.rs",
    "crates/storage/protocol/",
    "crates/storage/quorum/",
    "crates/testing/",
];
const CONSTANTS: &[&str] = &["READ_QUORUM", "WRITE_QUORUM"];
/// The sizes of the quorums and of a group, and their neighbours: `> 2` is `>= 3`.
const SIZES: &[&str] = &["2", "3", "4", "5", "6"];
/// Words that mark an expression as a count of members.
const MEMBER_WORDS: &[&str] = &[
    "acks",
    "copies",
    "healthy",
    "holder",
    "holders",
    "member",
    "members",
    "nodes",
    "places",
    "quorum",
    "reports",
    "slot",
    "slots",
    "survivors",
    "voters",
    "votes",
];
/// Formatted code has spaces around these, unlike around the brackets of generics.
const COMPARISONS: &[&str] = &[" < ", " <= ", " > ", " >= ", " == ", " != "];
/// Outside brackets, these end an operand of a comparison.
const SEPARATORS: &[&str] = &[";", ",", "&&", "||", " = ", "=>"];

/// Complaints about all Rust files, given as names and texts.
pub(super) fn check(files: &[(String, String)]) -> Vec<String> {
    let mut complaints = Vec::new();
    for (name, text) in product_code::files(files, EXEMPT) {
        let lines = product_code::without_tests(text);
        let mut found = [constants(&lines), comparisons(&lines)].concat();
        found.sort();
        complaints.extend(found.into_iter().map(|(line, what)| {
            format!(
                "{name}:{line}: {what}; ask one of the questions in the `quorum` crate's README"
            )
        }));
    }
    complaints
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with("//")
}

/// Uses of the quorum sizes, and constants that stand for one; with their line numbers.
fn constants(lines: &[&str]) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (index, line) in lines.iter().enumerate().filter(|(_, line)| !is_comment(line)) {
        let used = CONSTANTS.iter().filter(|constant| line.contains(**constant));
        found.extend(used.map(|constant| (index + 1, format!("uses {constant}"))));
        let value = line.split_once(": usize = ").and_then(|(_, value)| value.strip_suffix(';'));
        if line.contains("const ") && value.is_some_and(is_size) {
            let comments = lines[..index].iter().rev().take_while(|line| is_comment(line));
            let description = comments.chain([line]).copied().collect::<String>().to_lowercase();
            if description.contains("quorum") || description.contains(" of six") {
                found.push((index + 1, "defines a quorum size".to_owned()));
            }
        }
    }
    found
}

/// Comparisons of a count of members with a size; with their line numbers.
fn comparisons(lines: &[&str]) -> Vec<(usize, String)> {
    let code: Vec<&str> =
        lines.iter().map(|line| if is_comment(line) { "" } else { line }).collect();
    // A line may begin with its operator, so each is given a space before it.
    let code = code.join("\n ");
    let mut found = Vec::new();
    for (at, operator) in COMPARISONS.iter().flat_map(|operator| code.match_indices(operator)) {
        let (left, right) =
            (operand_before(&code[..at]), operand_after(&code[at + operator.len()..]));
        if counts_members(left, right) || counts_members(right, left) {
            let line = code[..at].matches('\n').count() + 1;
            found.push((line, "compares a count of members with a quorum size".to_owned()));
        }
    }
    found
}

fn counts_members(count: &str, size: &str) -> bool {
    let size = size.strip_prefix("types::").unwrap_or(size);
    let mut words = count.split(|character: char| !character.is_ascii_alphabetic());
    let names_members = words.any(|word| MEMBER_WORDS.contains(&word));
    // A length or an index may be checked against the number of slots: that asks nothing about their state.
    let is_tally = count.ends_with(".count()") || count.ends_with("copies");
    names_members && (is_size(size) || (size == "COPIES" && is_tally))
        || size.strip_prefix("COPIES - ").is_some_and(is_size)
}

fn is_size(text: &str) -> bool {
    SIZES.contains(&text)
}

/// The expression that `code` ends with.
fn operand_before(code: &str) -> &str {
    let mut depth = 0;
    let mut starts = code.char_indices().rev().map(|(at, last)| (at + last.len_utf8(), last));
    let start = starts.find(|(end, last)| {
        let follows_block = depth == 0 && *last == '}';
        depth += i32::from(")]}".contains(*last)) - i32::from("([{".contains(*last));
        let is_separated = SEPARATORS.iter().any(|separator| code[..*end].ends_with(separator));
        follows_block || depth < 0 || (depth == 0 && (is_separated || *last == '|'))
    });
    let operand = code[start.map_or(0, |(end, _)| end)..].trim();
    ["else ", "if ", "while ", "return "]
        .iter()
        .fold(operand, |operand, keyword| operand.strip_prefix(keyword).unwrap_or(operand))
}

/// The expression that `code` begins with.
fn operand_after(code: &str) -> &str {
    let mut depth = 0;
    let end = code.char_indices().find(|(at, next)| {
        let opens_block = depth == 0 && *next == '{';
        depth += i32::from("([{".contains(*next)) - i32::from(")]}".contains(*next));
        let is_separated = SEPARATORS.iter().any(|separator| code[*at..].starts_with(separator));
        opens_block || depth < 0 || (depth == 0 && is_separated)
    });
    code[..end.map_or(code.len(), |(at, _)| at)].trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "crates/cluster/control/src/policy/mod.rs";

    fn complaints(files: &[(&str, &str)]) -> Vec<String> {
        let owned = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
        check(&files.iter().map(owned).collect::<Vec<_>>())
    }

    #[test]
    fn constants_and_counts_are_reported() {
        for text in [
            "use types::{NodeId, WRITE_QUORUM};",
            "bail!(\"fewer than {READ_QUORUM} answer\");",
            "/// Nodes that may be down while four of six take a write.\nconst SPARES: usize = 2;",
            "const QUORUM: usize = 4;",
            "if group.members.iter().filter(|member| { up(member, now) }).count() >= 4 {",
            "let ok = slots\n    .iter()\n    .filter(works)\n    .count()\n    > 2;",
            "if is_open && 3 <= healthy_copies {",
            "groups.all(|group| group.holders().count() == 6)",
            "} else if copies < types::COPIES {",
            "if down > COPIES - 4 {",
        ] {
            assert_eq!(complaints(&[(FILE, text)]).len(), 1, "{text}");
        }
    }

    #[test]
    fn other_numbers_and_questions_pass() {
        for text in [
            "// members.len() >= 4, or WRITE_QUORUM",
            "if quorum::can_write(members.len()) {",
            "if spec.members.len() != COPIES || *slot < COPIES {",
            "if members.is_empty() || zones.len() == 3 {",
            "for member in members {\n    start(member);\n}\nif tries > 3 {",
            "members.retain(|member| tries < 3);",
            "if members.len() > 40 || nodes.len() < 2 * zones {",
            "/// Segments that are copied at once.\nconst COPIES_MAX: usize = 4;",
            "let slots: Vec<[Slot; 6]> = é(members);",
        ] {
            assert_eq!(complaints(&[(FILE, text)]), [""; 0], "{text}");
        }
    }

    #[test]
    fn only_product_code_outside_quorum_and_protocol_is_checked() {
        let counts = "let ok = members.len() >= 4;";
        let module = format!(
            "#[cfg(test)]\nmod races;\n{counts}\n#[cfg(test)]\nmod tests {{\n    {counts}\n}}\n{counts}"
        );
        let found = complaints(&[
            (FILE, &module),
            ("crates/cluster/control/src/policy/races.rs", counts),
            ("crates/cluster/control/src/policy/races/more.rs", counts),
            ("crates/cluster/control/tests/it/main.rs", counts),
            ("crates/storage/protocol/src/chain.rs", counts),
            ("crates/testing/sim/src/check.rs", counts),
            ("tests/src/cluster.rs", counts),
        ]);
        let places: Vec<_> = found.iter().filter_map(|found| found.split(": ").next()).collect();
        assert_eq!(places, [format!("{FILE}:3"), format!("{FILE}:8")]);
    }
}
