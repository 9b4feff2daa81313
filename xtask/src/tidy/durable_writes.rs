//! Product code creates files and directories through the `durable` crate, so that they survive a loss of power.
//!
//! What need not survive is marked with a comment, `// volatile: REASON`. That covers the lines after it, up to the next
//! empty line or the end of its block. The check reads text, so it finds the usual spellings.

use super::product_code;

/// The helper itself, and the disk that the simulator can cut.
const EXEMPT: &[&str] = &["crates/common/durable/", "crates/common/env/", "crates/testing/"];
const MARK: &str = "// volatile:";
const WRITES: &[&str] = &[
    "fs::write",
    "fs::copy",
    "fs::rename",
    "fs::hard_link",
    "fs::create_dir",
    "DirBuilder::new",
    "File::create",
    ".create(true)",
    ".create_new(true)",
    "OFlags::CREATE",
    "NamedTempFile",
    "recipes::replace(&RealDisk",
];
/// These would be called without their module's name.
const IMPORTS: &[&str] = &["write", "copy", "rename", "hard_link", "create_dir", "create_dir_all"];

/// Complaints about all Rust files, given as names and texts.
pub(super) fn check(files: &[(String, String)]) -> Vec<String> {
    let mut complaints = Vec::new();
    for (name, text) in product_code::files(files, EXEMPT) {
        let found = unmarked(&product_code::without_tests(text));
        complaints.extend(found.into_iter().map(|(line, what)| format!("{name}:{line}: {what}")));
    }
    complaints
}

fn unmarked(lines: &[&str]) -> Vec<(usize, String)> {
    let (mut found, mut marked_at) = (Vec::new(), None);
    for (number, line) in (1..).zip(lines) {
        let code = line.trim_start();
        let indentation = line.len() - code.len();
        marked_at = marked_at.filter(|marked| !code.is_empty() && indentation >= *marked);
        if let Some(reason) = code.strip_prefix(MARK) {
            marked_at = Some(indentation);
            if reason.trim().is_empty() {
                found
                    .push((number, format!("say after `{MARK}` why a loss of power does no harm")));
            }
        } else if let Some(write) = write_in(code).filter(|_| marked_at.is_none()) {
            found.push((
                number,
                format!(
                    "`{write}` does not survive a loss of power; use the `durable` crate, or put \
                     `{MARK} REASON` above it"
                ),
            ));
        }
    }
    found
}

fn write_in(code: &str) -> Option<&'static str> {
    if let Some(names) = code.strip_prefix("use std::fs::{") {
        let has = |import: &&str| names.split([',', ' ', '}']).any(|name| name == *import);
        return IMPORTS.iter().copied().find(has);
    }
    WRITES.iter().copied().find(|write| !code.starts_with("//") && code.contains(write))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_refused(name: &str, text: &str) -> Vec<String> {
        let found = check(&[(name.to_owned(), text.to_owned())]);
        found.iter().filter_map(|complaint| complaint.split(':').nth(1)).map(Into::into).collect()
    }

    fn refused(text: &str) -> Vec<String> {
        lines_refused("crates/cluster/agent/src/files.rs", text)
    }

    #[test]
    fn each_way_around_the_helper_is_refused() {
        for text in [
            "std::fs::write(&path, key)?;",
            "let file = File::create_new(path)?;",
            "OpenOptions::new().append(true).create(true).open(path)",
            "rustix::fs::renameat(dir, from, dir, to)?;",
            "fs::create_dir_all(dir)?;",
            "names.try_for_each(fs::create_dir)",
            "use std::fs::{self, write};",
            "use std::fs::rename;",
        ] {
            assert_eq!(refused(text), ["1"], "{text}");
        }
    }

    #[test]
    fn the_helper_comments_and_tests_pass() {
        for text in [
            "durable::create_dir_all(dir)?; durable::rename(from, to)?;",
            "// not fs::write, which leaves it empty",
            "use std::fs::{self, DirBuilder, File};",
            "#[cfg(test)]\nmod tests {\n    fs::write(path, text);\n}",
        ] {
            assert_eq!(refused(text), [""; 0], "{text}");
        }
        for name in ["crates/common/durable/src/files.rs", "crates/local/tests/it/main.rs"] {
            assert_eq!(lines_refused(name, "fs::write(path, text)"), [""; 0], "{name}");
        }
    }

    #[test]
    fn a_mark_needs_a_reason_and_ends_with_its_paragraph_or_block() {
        let text = "if is_new {\n    // volatile: a cache\n    fs::copy(a, b)\n        .and(fs::rename(b, c));\n}\n\
                    fs::write(d, e);\n// volatile: a log\nFile::create(f);\n\nFile::create(g);\n// volatile:\n";
        assert_eq!(refused(text), ["6", "10", "11"]);
    }
}
