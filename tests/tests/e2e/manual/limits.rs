//! Generates `docs/reference/limits.md` from the `## Limits` sections of the other pages, and tests that it is current.

use std::fs;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag};

use super::{is_regenerating, markdown_files, repository};

const PAGE: &str = "docs/reference/limits.md";
const REGENERATE: &str = "SIXFOLD_REGENERATE=1 make test ARGS=manual::limits";
/// The folders of `docs` whose pages are read, and their headings.
const PARTS: [(&str, &str); 5] = [
    ("start", "Start"),
    ("use", "Use"),
    ("deploy", "Deploy"),
    ("operate", "Operate"),
    ("reference", "Reference"),
];
const INTRODUCTION: &str = "\
This page lists what is unsupported, bounded, refused or untested in Sixfold, for PostgreSQL, MySQL and MariaDB.
The limits are grouped by subject, and each heading links to the page that explains the subject.
";

/// The text below a page's heading `## Limits`, if it has that heading.
fn section(source: &str) -> Option<&str> {
    let mut headings = Parser::new(source).into_offset_iter().filter_map(|(event, range)| {
        matches!(event, Event::Start(Tag::Heading { level, .. }) if level <= HeadingLevel::H2)
            .then_some(range)
    });
    let start = headings.find(|range| source[range.clone()].trim_end() == "## Limits")?.end;
    Some(source[start..headings.next().map_or(source.len(), |next| next.start)].trim())
}

fn is_plain(section: &str) -> bool {
    !Parser::new_ext(section, Options::ENABLE_TABLES).any(|event| {
        matches!(event, Event::Start(Tag::Heading { .. } | Tag::Table(_) | Tag::CodeBlock(_)))
    })
}

/// A link of `page`, which is relative to the repository, as the generated page must write it.
fn moved_link(page: &Path, link: &str) -> String {
    if link.contains(':') {
        return link.to_owned();
    }
    let (path, anchor) = link.split_at(link.find('#').unwrap_or(link.len()));
    let written = if path.is_empty() { page.to_owned() } else { page.with_file_name(path) };
    let mut target = PathBuf::new();
    for part in written.components() {
        match part {
            Component::ParentDir => _ = target.pop(),
            _ => target.push(part),
        }
    }
    let folders = Path::new(PAGE).ancestors().skip(1).enumerate();
    let mut routes = folders.filter_map(|(up, dir)| Some((up, target.strip_prefix(dir).ok()?)));
    let (up, down) = routes.next().expect("every path is below the empty one");
    format!("{}{}{anchor}", "../".repeat(up), down.display())
}

fn with_moved_links(page: &Path, section: &str) -> Result<String> {
    let mut links = Vec::new();
    for (event, range) in Parser::new(section).into_offset_iter() {
        if let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = event {
            let offset = section[range.clone()].rfind(&*dest_url);
            let offset = offset.with_context(|| format!("write the link {dest_url} in place"))?;
            links.push((range.start + offset, dest_url.to_string()));
        }
    }
    links.sort();
    let mut text = section.to_owned();
    for (start, link) in links.iter().rev() {
        text.replace_range(*start..start + link.len(), &moved_link(page, link));
    }
    Ok(text)
}

/// The generated page, and the pages whose section is more than a plain list.
fn generate(root: &Path) -> Result<(String, Vec<PathBuf>)> {
    let mut text = format!(
        "# Limits\n\n<!-- Generated from the other pages' Limits sections by: {REGENERATE} -->\n\n{INTRODUCTION}"
    );
    let mut malformed = Vec::new();
    for (folder, heading) in PARTS {
        let mut heading = Some(format!("\n## {heading}\n"));
        for file in markdown_files(&root.join("docs").join(folder))? {
            let (page, source) = (file.strip_prefix(root)?, fs::read_to_string(&file)?);
            let Some(limits) = section(&source).filter(|_| page != Path::new(PAGE)) else {
                continue;
            };
            let title = source.lines().find_map(|line| line.strip_prefix("# "));
            let title = title.with_context(|| format!("{} has no title", page.display()))?;
            let list =
                with_moved_links(page, limits).with_context(|| page.display().to_string())?;
            text.extend(heading.take());
            text += &format!("\n### [{title}]({})\n\n{list}\n", moved_link(page, ""));
            if !is_plain(limits) {
                malformed.push(page.to_owned());
            }
        }
    }
    Ok((text, malformed))
}

#[test]
fn the_page_of_all_limits_is_current() -> Result<()> {
    let root = repository()?;
    let (text, malformed) = generate(&root)?;
    if is_regenerating() {
        fs::write(root.join(PAGE), &text)?;
    }
    let is_current = fs::read_to_string(root.join(PAGE)).is_ok_and(|committed| committed == text);
    ensure!(is_current, "{PAGE} is out of date; run: {REGENERATE}");
    ensure!(
        malformed.is_empty(),
        "a Limits section is a list without headings, tables or code blocks: {malformed:?}"
    );
    Ok(())
}

const POOLING: &str = "# Pooling

## Limits of something else

- Not this.

## Limits

- See [above](#modes), [`a.md`](a.md#b) and [scale](../reference/scale.md).
- [Elsewhere](https://example.com/a), [the tour](../../README.md#tour), `[no](link.md)`.

## Afterwards
";

#[test]
fn limits_are_collected_under_their_titles_with_working_links() -> Result<()> {
    let root = tempfile::tempdir()?;
    let docs = root.path().join("docs");
    PARTS.iter().try_for_each(|(folder, _)| fs::create_dir_all(docs.join(folder)))?;
    fs::write(docs.join("start/none.md"), "# None\n\n```sh\n## Limits\n```\n")?;
    fs::write(docs.join("use/pooling.md"), POOLING)?;
    fs::write(docs.join("reference/scale.md"), "# Scale\n\n## Limits\n\n| A |\n|---|\n")?;
    let (text, malformed) = generate(root.path())?;
    let expected = "
## Use

### [Pooling](../use/pooling.md)

- See [above](../use/pooling.md#modes), [`a.md`](../use/a.md#b) and [scale](scale.md).
- [Elsewhere](https://example.com/a), [the tour](../../README.md#tour), `[no](link.md)`.

## Reference

### [Scale](scale.md)

| A |
|---|
";
    assert_eq!(text.split_once(INTRODUCTION).context("an introduction")?.1, expected);
    assert_eq!(malformed, [Path::new("docs/reference/scale.md")]);
    Ok(())
}
