//! `cargo xtask notices`: the licence texts of everything in a release's programs, each text once.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::{Component, components, read};

const APACHE: &str = include_str!("../../../LICENSE");
const LICENCE_FILES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];
/// Parts of a package that are not compiled, and the GPL that zstd offers as an alternative.
const LEFT_OUT: [&str; 5] =
    ["tests", "examples", "liblz4/programs", "liblz4/contrib", "zstd/COPYING"];

pub(crate) fn render(root: &Path) -> Result<String> {
    let mut page = "Sixfold's programs contain the following software. The licence texts follow the list.\n\
        The container image also has Debian's packages, with their notices in /usr/share/doc/*/copyright.\n\n"
        .to_owned();
    let mut users = BTreeMap::<_, BTreeSet<_>>::new();
    for component in components(root)? {
        let name = format!("{} {}", component.name, component.version);
        page += &format!("{name}: {}\n", component.licence);
        for text in texts(&component)? {
            users.entry(text).or_default().insert(name.clone());
        }
    }
    let sections = users.into_iter().map(|(text, names)| (Vec::from_iter(names).join("\n"), text));
    for (names, text) in BTreeSet::from_iter(sections) {
        page += &format!("\n{0}\n{names}\n{0}\n\n{text}\n", "=".repeat(80));
    }
    Ok(page)
}

pub(super) fn texts(component: &Component) -> Result<Vec<String>> {
    let Component { name, licence, directory, .. } = component;
    if let ("rust-std", Some(directory)) = (name.as_str(), directory) {
        // The rest of that directory is about the compiler.
        let notices = without_markup(&read(&directory.join("COPYRIGHT-library.html"))?);
        return Ok(vec![notices, read(&directory.join("licenses/Unicode-3.0.txt"))?]);
    }
    let files = directory.as_deref().map_or(Ok(Vec::new()), licence_files)?;
    let mut texts = files.iter().map(|file| read(file)).collect::<Result<Vec<_>>>()?;
    let offers = |wanted| licence.split(" OR ").any(|choice| choice == wanted);
    // The Unlicense asks for no notice.
    if texts.is_empty() && !offers("Unlicense") {
        // This licence's text names no copyright holder, so any copy will do.
        ensure!(
            offers("Apache-2.0"),
            "{name} is under {licence}, but has no licence file to pass on"
        );
        texts.push(APACHE.to_owned());
    }
    Ok(texts.iter().map(|text| text.replace('\r', "").trim().to_owned()).collect())
}

fn without_markup(html: &str) -> String {
    let mut text =
        String::from_iter(html.split('<').filter_map(|part| Some(part.split_once('>')?.1)));
    for escaped in ['"', '\'', '<', '>', '&'] {
        text = text.replace(&format!("&#{};", u32::from(escaped)), &escaped.to_string());
    }
    Vec::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty())).join("\n")
}

fn licence_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).with_context(|| directory.display().to_string())? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().to_uppercase());
        if LEFT_OUT.iter().any(|part| path.ends_with(part)) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            files.extend(licence_files(&path)?);
        } else if LICENCE_FILES.iter().any(|word| name.contains(word)) && !name.ends_with(".RS") {
            files.push(path);
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rusts_notices_become_plain_text() {
        let html = "<p><b>By:</b> &#34;Us&#34; &#60;a&#62;</p>\n\n  <pre>Terms</pre>";
        assert_eq!(without_markup(html), "By: \"Us\" <a>\nTerms");
    }

    #[test]
    fn a_missing_licence_file_stops_a_release_unless_any_copy_will_do() {
        let without_file = |licence: &str| {
            let directory = Some(Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
            texts(&Component { licence: licence.to_owned(), directory, ..Component::default() })
        };
        assert_eq!(without_file("MIT OR Apache-2.0").expect("Apache's text"), [APACHE.trim()]);
        assert!(without_file("MIT").is_err());
        assert!(without_file("Apache-2.0 AND ISC").is_err());
    }
}
