//! Every numbered rule that a Rust comment or a Markdown file cites exists.
//!
//! A crate defines its rules in bold in its `README.md` files, and `ARCHITECTURE.md` the system-wide ones. Crates share
//! numbers, so a citation of another crate's rule names that crate: "`protocol` V250, V251" or "rule H4 of `seam`".
//! Without a name it means the file's own crate or a system-wide rule, or else the only crate that has the number.
//! Of a range, both ends are checked. Code spans and code blocks cite nothing.

use std::collections::{BTreeMap, BTreeSet};

/// Files with ambiguous citations, and how many. Name the crate when you touch one; never add to the list.
const AMBIGUOUS: &[(&str, usize)] = &[
    ("crates/common/types/src/limits.rs", 1),
    ("crates/mysql/mysql-shim/src/cache.rs", 1),
    ("crates/mysql/mysql-shim/src/clients.rs", 2),
    ("crates/mysql/mysql-shim/src/io.rs", 1),
    ("crates/mysql/mysql-shim/src/lib.rs", 1),
    ("crates/mysql/mysql-shim/src/sessions/notes.rs", 1),
    ("crates/mysql/mysql-shim/src/sessions/positions.rs", 1),
    ("crates/mysql/mysql-shim/src/sessions/refusals.rs", 1),
    ("crates/mysql/mysql-shim/src/stream.rs", 2),
    ("crates/postgres/compute/src/cache/README.md", 2),
    ("crates/postgres/compute/src/cache/claimants.rs", 1),
    ("crates/postgres/compute/src/cache/fill.rs", 1),
    ("crates/postgres/shim/README.md", 1),
    ("crates/postgres/shim/src/lib.rs", 1),
    ("crates/postgres/shim/src/wal.rs", 1),
    ("crates/storage/node/src/log/event_loop.rs", 2),
    ("crates/storage/node/src/repair/pages.rs", 2),
    ("crates/storage/protocol/README.md", 1),
    ("crates/storage/protocol/src/writer/lane.rs", 1),
    ("crates/storage/volume/src/read/hedging.rs", 1),
    ("crates/testing/model/src/steps.rs", 14),
    ("crates/testing/sim/README.md", 3),
    ("docs/internals/decisions/0032-misses-are-batched-and-scans-stream.md", 2),
    ("fuzz/README.md", 2),
    ("fuzz/fuzz_targets/wire_batch.rs", 2),
    ("fuzz/fuzz_targets/wire_stream.rs", 2),
    ("tests/tests/e2e/small_cache/reads.rs", 1),
];
/// What stands between two rules of one crate.
const JOINERS: &[&str] = &[",", "and", "or", "to", "–", "-"];
/// Has the form of a rule, but is nearly always Amazon's service.
const NOT_A_RULE: &str = "S3";

/// Complaints about all Rust and Markdown files, given as names and texts. `crates` are the crates' folders.
pub(super) fn check(crates: &[String], files: &[(String, String)]) -> Vec<String> {
    against(AMBIGUOUS, crates, files)
}

fn against(listed: &[(&str, usize)], crates: &[String], files: &[(String, String)]) -> Vec<String> {
    let rules = Rules::read(crates, files);
    let mut allowances: BTreeMap<&str, usize> = listed.iter().copied().collect();
    let mut complaints = Vec::new();
    for (name, text) in files {
        let own = crate_of(crates, name);
        let prose = prose(name, text);
        let mut ambiguous = Vec::new();
        for citation in citations(&tokens(&prose)) {
            let complaint = |what| format!("{name}:{}: {what}", citation.line);
            match rules.resolve(&citation, own) {
                Ok(()) => {}
                Err(Fault::Wrong(what)) => complaints.push(complaint(what)),
                Err(Fault::Ambiguous(what)) => ambiguous.push(complaint(what)),
            }
        }
        let allowed = allowances.remove(name.as_str()).unwrap_or(0);
        if ambiguous.len() > allowed {
            complaints.extend(ambiguous);
        } else if ambiguous.len() < allowed {
            complaints.push(format!(
                "{name}: {} ambiguous citations now, {allowed} listed; lower the number in {}, or \
                 take the file off that list at 0",
                ambiguous.len(),
                file!()
            ));
        }
    }
    for name in allowances.keys() {
        complaints.push(format!("{name}: is gone; take it off the list in {}", file!()));
    }
    complaints
}

/// The name of the crate that a file belongs to, which is that of its folder.
fn crate_of<'a>(crates: &'a [String], file: &str) -> Option<&'a str> {
    let has_file =
        |folder: &&String| file.strip_prefix(*folder).is_some_and(|rest| rest.starts_with('/'));
    crates.iter().find(has_file)?.rsplit('/').next()
}

/// Why a citation is refused, and what to do.
enum Fault {
    Wrong(String),
    Ambiguous(String),
}

/// The rules that are defined.
#[derive(Default)]
struct Rules<'a> {
    system_wide: BTreeSet<&'a str>,
    by_crate: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

impl<'a> Rules<'a> {
    fn read(crates: &'a [String], files: &'a [(String, String)]) -> Rules<'a> {
        let mut rules = Rules::default();
        for (name, text) in files {
            let defined = || text.split("**").filter(|bold| is_rule(bold));
            if name == "ARCHITECTURE.md" {
                rules.system_wide.extend(defined());
            } else if name.ends_with("/README.md")
                && let Some(owner) = crate_of(crates, name)
            {
                rules.by_crate.entry(owner).or_default().extend(defined());
            }
        }
        rules
    }

    /// Finds the rule that a file of the crate `own` cites.
    fn resolve(&self, citation: &Citation<'_>, own: Option<&str>) -> Result<(), Fault> {
        let rule = citation.rule;
        if rule == NOT_A_RULE || self.system_wide.contains(rule) {
            return Ok(());
        }
        let owners = self.by_crate.iter().filter(|(_, rules)| rules.contains(rule));
        let owners: Vec<&str> = owners.map(|(owner, _)| *owner).collect();
        let choices = || {
            let choices = owners.iter().map(|owner| format!("\"`{owner}` {rule}\""));
            choices.collect::<Vec<_>>().join(" or ")
        };
        // After "in" there may as well be the name of a function or a file.
        let after = citation.after.filter(|name| self.by_crate.contains_key(name));
        match citation.before.or(after) {
            Some(named) if owners.contains(&named) => Ok(()),
            None if owners.len() == 1 => Ok(()),
            None if own.is_some_and(|own| owners.contains(&own)) => Ok(()),
            _ if owners.is_empty() => Err(Fault::Wrong(format!(
                "no README.md defines a rule {rule}; correct the number, or put it in backticks if \
                 it is not a rule"
            ))),
            Some(named) => Err(Fault::Wrong(format!(
                "`{named}` has no rule {rule}; correct the number, or write {}",
                choices()
            ))),
            None => Err(Fault::Ambiguous(format!(
                "several crates have a rule {rule}; write {}",
                choices()
            ))),
        }
    }
}

/// Whether a word has the form of `O7`, `V250` or `R2a`.
fn is_rule(word: &str) -> bool {
    let Some(number) = word.strip_prefix(|c: char| c.is_ascii_uppercase()) else { return false };
    let number = number.strip_suffix(|c: char| c.is_ascii_lowercase()).unwrap_or(number);
    (1..=3).contains(&number.len()) && number.bytes().all(|byte| byte.is_ascii_digit())
}

/// One rule of a list, and what may be the name of the list's crate.
struct Citation<'a> {
    line: usize,
    rule: &'a str,
    /// The code span just before the list.
    before: Option<&'a str>,
    /// The code span that follows the list after "of" or "in".
    after: Option<&'a str>,
}

fn citations<'a>(tokens: &[(usize, &'a str)]) -> Vec<Citation<'a>> {
    let text = |at: usize| tokens.get(at).map_or("", |(_, token)| *token);
    let code = |at: usize| text(at).strip_prefix('`')?.strip_suffix('`');
    let mut found = Vec::new();
    let mut next = 0;
    while let Some(first) = (next..tokens.len()).find(|at| is_rule(text(*at))) {
        let mut last = first;
        while JOINERS.contains(&text(last + 1)) && is_rule(text(last + 2)) {
            last += 2;
        }
        let before = first.checked_sub(1).and_then(code);
        let after = code(last + 2).filter(|_| matches!(text(last + 1), "of" | "in"));
        let list = tokens[first..=last].iter().step_by(2);
        found.extend(list.map(|&(line, rule)| Citation { line, rule, before, after }));
        next = last + 1;
    }
    found
}

/// A Markdown file, or a Rust file's comments, without code blocks. Every line keeps its number.
fn prose(name: &str, text: &str) -> String {
    let is_rust = name.rsplit('.').next() == Some("rs");
    let mut prose = String::new();
    let mut is_in_block = false;
    for line in text.lines() {
        let line = if is_rust { comment(line) } else { line }.trim();
        if line.starts_with("```") {
            is_in_block = !is_in_block;
        } else if !is_in_block {
            prose.push_str(line);
        }
        prose.push('\n');
    }
    prose
}

/// The text of the comment that ends a line of Rust. Slashes in a string or a URL begin none.
fn comment(line: &str) -> &str {
    let is_start = |at: &usize| {
        let code = &line[..*at];
        let quotes = code.matches('"').count() - code.matches("\\\"").count();
        (code.is_empty() || code.ends_with(' ')) && quotes.is_multiple_of(2)
    };
    let start = line.match_indices("//").map(|(at, _)| at).find(is_start);
    start.map_or("", |start| line[start..].trim_start_matches(['/', '!']))
}

/// The code spans, words, punctuation and ends of paragraphs, each with its line. What may stand between a crate's name
/// and its rule is left out: the rest of a link, and the word "rule".
fn tokens(prose: &str) -> Vec<(usize, &str)> {
    let mut tokens = Vec::new();
    let mut line = 1;
    for paragraph in prose.split("\n\n") {
        let mut rest = paragraph;
        while !rest.is_empty() {
            let token = token(rest);
            let is_skipped = token.starts_with(['[', ']', ' ', '\n']);
            if !is_skipped && !matches!(token, "rule" | "rules") {
                tokens.push((line, token));
            }
            line += token.matches('\n').count();
            rest = &rest[token.len()..];
        }
        tokens.push((line, "\n\n"));
        line += 2;
    }
    tokens
}

/// The code span, link target, word or single character at the front of `text`.
fn token(text: &str) -> &str {
    let through = |end: char| text[1..].find(end).map_or(1, |at| at + 2);
    let length = match text.chars().next() {
        Some('`') => through('`'),
        Some(']') if text.starts_with("](") => through(')'),
        Some(first) if !is_in_word(first) => first.len_utf8(),
        _ => text.find(|c| !is_in_word(c)).unwrap_or(text.len()),
    };
    &text[..length]
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFINITIONS: &[(&str, &str)] = &[
        ("ARCHITECTURE.md", "- **R1** Sync.\n  - **R2a** Fetch."),
        ("crates/cluster/control/README.md", "- **C1** A.\n- **C20** B. **C21** C."),
        ("crates/postgres/compute/README.md", "- **D1** A.\n- **D3** B."),
        ("crates/postgres/compute/src/cache/README.md", "- **C20** A."),
    ];
    const IN_CONTROL: &str = "crates/cluster/control/src/x.rs";

    fn with_list(listed: &[(&str, usize)], name: &str, text: &str) -> Vec<String> {
        let crates = ["crates/cluster/control", "crates/postgres/compute"].map(String::from);
        let files = DEFINITIONS.iter().copied().chain([(name, text)]);
        let files: Vec<_> = files.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
        against(listed, &crates, &files)
    }

    fn complaints(name: &str, text: &str) -> Vec<String> {
        with_list(&[], name, text)
    }

    #[test]
    fn a_name_holds_for_its_whole_list() {
        for (form, line) in [
            ("(`compute` RULE)", 1),
            ("`compute` rule RULE", 1),
            ("`control` C1; `compute` D1, D3 and RULE", 1),
            ("`compute` D1–RULE, R1", 1),
            ("\n\n\nSee `compute`\nD1 to\nRULE.", 6),
            ("[`compute`](../é/README.md) RULE", 1),
            ("rules RULE or D1 of `compute`", 1),
            ("rule RULE in [`compute`](README.md)", 1),
        ] {
            assert_eq!(complaints("a.md", &form.replace("RULE", "C20")), [""; 0], "{form}");
            let expected = format!(
                "a.md:{line}: `compute` has no rule C21; correct the number, or write \
                 \"`control` C21\""
            );
            assert_eq!(complaints("a.md", &form.replace("RULE", "C21")), [expected], "{form}");
        }
    }

    #[test]
    fn a_name_ends_with_its_list_or_paragraph() {
        for text in
            ["`compute` D1; C1", "`compute` D1, and C1", "`compute` (C1)", "`compute`\n\nC1"]
        {
            assert_eq!(complaints("a.md", text), [""; 0], "{text}");
        }
    }

    #[test]
    fn a_rule_or_a_crate_that_does_not_exist_is_refused() {
        for (text, expected) in [
            ("//! Job (rule C2).", "x.rs:1: no README.md defines a rule C2;"),
            ("\nf(\"a\"); // R2b", "x.rs:2: no README.md defines a rule R2b;"),
            ("/// `compute` D1–D4", "x.rs:1: no README.md defines a rule D4;"),
            ("// **C2** is defined only by a README", "no README.md defines a rule C2;"),
            ("// An odd ` ends here.\n\n// C2 `", "x.rs:3: no README.md defines a rule C2;"),
            ("// `contrl` C1", "`contrl` has no rule C1;"),
        ] {
            let found = complaints(IN_CONTROL, text);
            assert_eq!(found.len(), 1, "{text}: {found:?}");
            assert!(found[0].contains(expected), "{found:?}");
        }
    }

    #[test]
    fn a_shared_number_needs_a_name_outside_its_crates() {
        let text = "// Rules C20, D1 and R2a in `f`.";
        assert_eq!(complaints(IN_CONTROL, text), [""; 0]);
        assert_eq!(complaints("crates/postgres/compute/tests/x.rs", text), [""; 0]);
        for name in ["docs/a.md", "crates/cluster/control-client/src/x.rs"] {
            let expected = format!(
                "{name}:1: several crates have a rule C20; write \"`compute` C20\" or \"`control` C20\""
            );
            assert_eq!(complaints(name, text), [expected]);
        }
    }

    #[test]
    fn code_and_other_words_cite_nothing() {
        for text in [
            "let a = F0; f(\"a // F0\", \"s3://F0\");",
            "/// Keys `F0`, and `0 to\n/// F3`.",
            "//! ```text\n//! F0\n//! ```",
            "// S3, EC2, X25519, p99, F0_MAX and [a line](x.rs#L10).",
        ] {
            assert_eq!(complaints(IN_CONTROL, text), [""; 0], "{text}");
        }
    }

    #[test]
    fn listed_files_may_only_lose_ambiguous_citations() {
        let found = |text| with_list(&[("a.md", 2)], "a.md", text);
        assert_eq!(found("C20. C20."), [""; 0]);
        assert_eq!(found("C20. C20. C20.").len(), 3);
        assert!(found("C20. `control` C20.")[0].contains("lower the number"));
        assert!(found("C20. C20. C2.")[0].contains("no README.md defines"));
        assert!(with_list(&[("b.md", 1)], "a.md", "")[0].starts_with("b.md: is gone"));
    }
}
