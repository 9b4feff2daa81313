//! The manual's commands and flags exist, and so does whatever a Markdown file of the repository links to or names.
//!
//! [`page`] reads a file, [`commands`] checks command lines against `--help`, and [`links`] checks links and paths.
//! [`transcripts`] runs the commands whose output a page shows, and [`limits`] generates the page of all limits.

mod commands;
mod limits;
mod links;
mod page;
mod transcripts;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use commands::Help;
use page::Page;
use transcripts::script::Script;

/// Directories that builds and local clusters create.
const GENERATED: [&str; 3] = ["target", "node_modules", "sixfold-dev"];
/// Where command lines are checked. The changelog and the crates' READMEs are not instructions.
const MANUAL: [&str; 3] = ["README.md", "ARCHITECTURE.md", "docs"];

fn repository() -> Result<PathBuf> {
    Ok(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?)
}

/// Whether stale pages are to be rewritten.
fn is_regenerating() -> bool {
    std::env::var_os("SIXFOLD_REGENERATE").is_some()
}

fn markdown_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || GENERATED.contains(&name.as_str()) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            files.extend(markdown_files(&entry.path())?);
        } else if name.ends_with(".md") {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

/// Checks only the links below `root`, which is a packaged copy of the manual.
pub(crate) fn check_links(root: &Path) -> Result<()> {
    for file in markdown_files(root)? {
        for (line, link) in Page::parse(&fs::read_to_string(&file)?).links {
            if let Some(fault) = links::check_link(&file, &link)? {
                bail!("{}:{line}: {fault}", file.display());
            }
        }
    }
    Ok(())
}

/// Every fault in the Markdown files below `root`, as `FILE:LINE: what is wrong`.
fn faults(root: &Path) -> Result<Vec<String>> {
    let mut help = Help::default();
    let mut faults = Vec::new();
    for file in markdown_files(root)? {
        let name = file.strip_prefix(root)?;
        let source = fs::read_to_string(&file)?;
        let page = Page::parse(&source);
        let typed = Script::parse(&source).map(|script| script.command_lines());
        let typed = typed.unwrap_or_else(|error| {
            faults.push(format!("{}:{error}", name.display()));
            Vec::new()
        });
        let mut found = Vec::new();
        for (line, link) in &page.links {
            found.extend(links::check_link(&file, link)?.map(|fault| (line, fault)));
        }
        for (line, code) in &page.inline_code {
            found.extend(links::check_path(root, code).map(|fault| (line, fault)));
        }
        if MANUAL.iter().any(|part| name.starts_with(part)) {
            for (line, code) in page.inline_code.iter().chain(&page.block_lines).chain(&typed) {
                found.extend(help.check(code)?.into_iter().map(|fault| (line, fault)));
            }
            // The pages on internals name the options of test programs and benchmarks.
            let is_for_users =
                !["docs/internals", "docs/reference/benchmarks.md", "docs/reference/scale.md"]
                    .iter()
                    .any(|part| name.starts_with(part));
            for (line, code) in page.inline_code.iter().filter(|_| is_for_users) {
                found.extend(help.check_short_form(code)?.into_iter().map(|fault| (line, fault)));
            }
        }
        found.sort();
        faults.extend(
            found.iter().map(|(line, fault)| format!("{}:{line}: {fault}", name.display())),
        );
    }
    Ok(faults)
}

#[test]
fn commands_flags_links_and_paths_exist() -> Result<()> {
    let root = repository()?;
    ensure!(markdown_files(&root)?.contains(&root.join("docs/README.md")), "no manual was found");
    let faults = faults(&root)?;
    ensure!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
    Ok(())
}

const CORRECT: &str = r#"# Guide

## `init` and `join`: what's new?

## Guide

[a](#init-and-join-whats-new), [b](guide.md#guide-1), [c](../docs), [d](https://example.com/none), `docs/guide.md`, `docs/NAME.rs`, `docs/*.md`,
`sixfold COMMAND --help`, `sixfold dev kill | start`, `sixfold cert --dir tls list --json`, `sixfold global status --volume a`

```sh
sixfold node --master-key-command 'get --field key' --name=a1   # not --this
sixfold status --json | jq --raw-output .
install target/release/sixfold target/release/shim.so /usr/local/bin/
bench --systems sixfold --rows bulk
```

```console
$ sixfold status
sixfold prints this
```
"#;

const FAULTY: &str = r#"# Faults

`sixfold nothing` and `sixfold cluster
nothing`

| `sixfold status --nothing` | [a](docs/none.md) |
|---|---|
| [b](docs/guide.md#nothing) | ![c](none.png) |

[d](#nothing), `crates/none/src/NAME.rs`, `docs/none.md`

```sh
true
eval "$(target/release/sixfold dev env --nothing)"
sudo sixfold cluster create orders \
    --nothing=1
```

`host drian`, `--nothing 5`, `--port 1`, `cluster create --port`

<!-- cluster: --nothing -->
<!-- wait: sixfold nothing -->
```console
$ sixfold status \
    --nothing
```
"#;

#[test]
fn each_kind_of_fault_is_reported_with_its_line() -> Result<()> {
    let root = tempfile::tempdir()?;
    fs::create_dir(root.path().join("docs"))?;
    fs::write(root.path().join("docs/guide.md"), CORRECT)?;
    fs::write(root.path().join("README.md"), FAULTY)?;
    let expected = [
        "README.md:3: `sixfold cluster` has no command `nothing`",
        "README.md:3: `sixfold` has no command `nothing`",
        "README.md:6: `sixfold status` has no option `--nothing`",
        "README.md:6: link docs/none.md: no such file",
        "README.md:8: link docs/guide.md#nothing: no such heading",
        "README.md:8: link none.png: no such file",
        "README.md:10: link #nothing: no such heading",
        "README.md:10: path crates/none/src/NAME.rs does not exist",
        "README.md:10: path docs/none.md does not exist",
        "README.md:14: `sixfold dev env` has no option `--nothing`",
        "README.md:15: `sixfold cluster create` has no option `--nothing`",
        "README.md:19: `sixfold host` has no command `drian`",
        "README.md:19: no command has the option `--nothing`",
        "README.md:21: `sixfold dev up` has no option `--nothing`",
        "README.md:22: `sixfold` has no command `nothing`",
        "README.md:24: `sixfold status` has no option `--nothing`",
    ];
    assert_eq!(faults(root.path())?, expected);
    Ok(())
}
