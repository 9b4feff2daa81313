//! Checks relative links, and paths of the repository that a page names in backticks.

use std::path::Path;

use anyhow::Result;

use super::page::Page;

/// What is wrong with a link in `file`. Links to other sites are not followed.
pub fn check_link(file: &Path, link: &str) -> Result<Option<String>> {
    if link.contains(':') {
        return Ok(None);
    }
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { file.to_owned() } else { file.with_file_name(path) };
    if !target.exists() {
        return Ok(Some(format!("link {link}: no such file")));
    }
    if anchor.is_empty() || target.extension().is_none_or(|extension| extension != "md") {
        return Ok(None);
    }
    let anchors = Page::parse(&std::fs::read_to_string(target)?).anchors;
    let exists = anchors.iter().any(|heading| heading == anchor);
    Ok((!exists).then(|| format!("link {link}: no such heading")))
}

/// What is wrong with inline code that begins with `crates/` or `docs/`. A path is checked up to its first placeholder.
pub fn check_path(root: &Path, code: &str) -> Option<String> {
    let path = code.split([' ', '#', ':']).next()?;
    if !path.starts_with("crates/") && !path.starts_with("docs/") {
        return None;
    }
    let literal: Vec<_> = path.split('/').take_while(|part| !is_placeholder(part)).collect();
    (!root.join(literal.join("/")).exists()).then(|| format!("path {path} does not exist"))
}

/// `CRATE`, `NAME.rs`, `<noun>` or a shell pattern, but not `README.md`.
fn is_placeholder(part: &str) -> bool {
    let stem = part.strip_suffix(".rs").unwrap_or(part);
    part.contains(['*', '{', '<']) || stem.chars().all(|letter| letter.is_ascii_uppercase())
}
