//! The commands in the manual's `console` blocks print what the manual shows.
//!
//! [`script`] reads a page's commands, [`session`] runs them against a new local cluster, and [`output`] compares
//! what they print. With `SIXFOLD_REGENERATE=1`, an output that differs is rewritten, and so is any that shares an id with it.

mod output;
pub mod script;
mod session;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use script::{Command, Script, Step};
use session::Session;

use super::{is_regenerating, markdown_files, repository};

/// The page that `make test` runs.
const JOURNEY: &str = "docs/start/local-cluster.md";
/// Names the pages to run, separated by commas or spaces. Without it, all are run.
const SELECTION: &str = "SIXFOLD_TEST_PAGES";

/// The README and the pages of the manual that have transcripts, relative to `root`.
fn pages(root: &Path) -> Result<Vec<PathBuf>> {
    let mut pages = Vec::new();
    for file in [root.join("README.md")].into_iter().chain(markdown_files(&root.join("docs"))?) {
        // A page that cannot be parsed fails in its own run.
        if !Script::parse(&fs::read_to_string(&file)?).is_ok_and(|script| script.steps.is_empty()) {
            pages.push(file.strip_prefix(root)?.to_owned());
        }
    }
    Ok(pages)
}

/// Runs those of these pages that are selected.
fn run_pages(root: &Path, pages: &[&Path]) -> Result<()> {
    let selection = std::env::var(SELECTION).unwrap_or_default();
    let selected: Vec<_> =
        selection.split([',', ' ']).filter(|name| !name.is_empty()).map(Path::new).collect();
    let all = self::pages(root)?;
    for page in &selected {
        let is_known = all.iter().any(|known| known == page);
        ensure!(is_known, "{SELECTION}: {} is no page with transcripts", page.display());
    }
    let mut faults = Vec::new();
    for page in pages.iter().filter(|page| selected.is_empty() || selected.contains(page)) {
        let found = run_page(&root.join(page), is_regenerating());
        let found = found.unwrap_or_else(|error| vec![format!("{error:#}")]);
        faults.extend(found.iter().map(|fault| format!("{}:{fault}", page.display())));
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n\n"));
    Ok(())
}

/// What is wrong with a page, each as `LINE: what is wrong`.
fn run_page(file: &Path, regenerates: bool) -> Result<Vec<String>> {
    let source = fs::read_to_string(file)?;
    let script = Script::parse(&source)?;
    let Some(mut session) = Session::start()? else { return Ok(Vec::new()) };
    let mut printed = Vec::new();
    let failure = run_steps(&mut session, &script, &mut printed).err();
    drop(session);

    let differing = script.commands().zip(&printed);
    let differing = differing.filter(|(command, lines)| !output::matches(&command.output, lines));
    let mut faults = Vec::new();
    if regenerates {
        // Outputs that show the same id must come from the same run.
        let stale_ids: BTreeSet<_> =
            differing.flat_map(|(command, _)| output::ids(&command.output)).collect();
        let is_stale = |(command, lines): &(&Command, &Vec<String>)| {
            !output::matches(&command.output, lines)
                || output::ids(&command.output).any(|id| stale_ids.contains(id))
        };
        let changes: Vec<_> = script
            .commands()
            .zip(&printed)
            .filter(is_stale)
            .map(|(command, lines)| (command, output::keep_omissions(&command.output, lines)))
            .collect();
        if !changes.is_empty() {
            ensure!(fs::read_to_string(file)? == source, "1: the page changed during its run");
            fs::write(file, script::with_outputs(&source, &changes))?;
            println!("rewrote {} outputs in {}", changes.len(), file.display());
        }
    } else {
        faults.extend(differing.map(|(Command { line, text, output: shown, .. }, lines)| {
            format!(
                "{line}: `{text}` printed something else; if that is right, run this test with \
                 SIXFOLD_REGENERATE=1 (-: only on the page, +: only printed)\n{}",
                output::difference(shown, lines)
            )
        }));
    }
    faults.extend(failure.map(|error| format!("{error:#}")));
    Ok(faults)
}

/// Adds each visible command's output to `printed`, until a step fails.
fn run_steps(session: &mut Session, script: &Script, printed: &mut Vec<Vec<String>>) -> Result<()> {
    for step in &script.steps {
        match step {
            Step::Run { line, text } => {
                session
                    .run(text)
                    .and_then(|ran| ran.succeeded())
                    .with_context(|| at(*line, text))?;
            }
            Step::Wait { line, text } => session.wait(text).with_context(|| at(*line, text))?,
            Step::Block { line, fails, commands } => {
                let mut has_failed = false;
                for Command { line, text, .. } in commands {
                    let ran = session.run(text).with_context(|| at(*line, text))?;
                    has_failed |= ran.succeeded().is_err();
                    if !fails {
                        ran.succeeded().with_context(|| at(*line, text))?;
                    }
                    printed.push(ran.lines);
                }
                ensure!(has_failed == *fails, "{line}: no command of this block failed");
            }
        }
    }
    Ok(())
}

fn at(line: usize, command: &str) -> String {
    format!("{line}: `{command}`")
}

#[test]
fn the_page_on_local_clusters_shows_what_its_commands_print() -> Result<()> {
    let (root, page) = (repository()?, Path::new(JOURNEY));
    ensure!(pages(&root)?.iter().any(|found| found == page), "{JOURNEY} has no transcript");
    // `dev up` says that it deletes these, but they are other programs' and have no place on a page.
    let name = format!("sixfold-{:08x}.loading", std::process::id());
    let left_over = ["/tmp", "/var/tmp"].map(|parent| Path::new(parent).join(&name));
    left_over.iter().try_for_each(fs::create_dir_all)?;
    let outcome = run_pages(&root, &[page]);
    for dir in left_over {
        fs::remove_dir(dir).ok();
    }
    outcome
}

/// The other pages are dealt out to several tests, since one test has only twelve minutes.
#[cfg(feature = "suites")]
mod other_pages {
    use super::*;

    /// A page should take less than a minute, so this leaves room for a slow machine.
    const PAGES_PER_SHARE_MAX: usize = 4;

    fn run_share(share: &str, all: &[&str]) -> Result<()> {
        let root = repository()?;
        let pages = pages(&root)?;
        let others = pages.iter().map(PathBuf::as_path).filter(|page| *page != Path::new(JOURNEY));
        let dealt = others.zip(all.iter().cycle()).filter(|(_, name)| **name == share);
        let own: Vec<_> = dealt.map(|(page, _)| page).collect();
        ensure!(own.len() <= PAGES_PER_SHARE_MAX, "add shares to the list in {}", file!());
        run_pages(&root, &own)
    }

    macro_rules! shares {
        ($($name:ident)*) => {
            const SHARES: &[&str] = &[$(stringify!($name)),*];
            $(
                #[test]
                fn $name() -> Result<()> {
                    run_share(stringify!($name), SHARES)
                }
            )*
        };
    }

    shares! {
        share_01 share_02 share_03 share_04 share_05 share_06 share_07 share_08
        share_09 share_10 share_11 share_12 share_13 share_14 share_15 share_16
    }
}

const STALE: &str = "<!-- cluster: none -->
<!-- run: word=copies -->

```console
$ echo 6 $word
4 copies
$ read -r nothing; echo six $word in $PWD/sixfold-dev >&2
six zones
```

<!-- wait: echo >> tries; [ $(wc -l < tries) = 3 ] -->
<!-- fails -->
```console
$ wc -l < tries; false
```
";

#[test]
fn a_stale_page_fails_until_it_is_regenerated() -> Result<()> {
    if Session::start()?.is_none() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("page.md");
    let faults = |source: &str, regenerates| {
        fs::write(&file, source)?;
        run_page(&file, regenerates)
    };
    let found = faults(STALE, false)?;
    ensure!(found.len() == 2 && found[0].starts_with("7: `read"), "{found:?}");
    ensure!(found[0].ends_with("- six zones\n+ six copies in ./sixfold-dev"), "{found:?}");

    ensure!(faults(STALE, true)?.is_empty());
    let current = STALE.replace("six zones", "six copies in ./sixfold-dev");
    let current = current.replace("false\n", "false\n3\n");
    assert_eq!(fs::read_to_string(&file)?, current);
    ensure!(faults(&current, false)?.is_empty());

    // Regenerating excuses no exit status.
    for (from, to, fault) in [
        ("<!-- fails -->", "", "14: `wc -l < tries; false`: it ended with status 1:\n3"),
        ("; false", "", "13: no command of this block failed"),
        ("word=copies", "false", "2: `false`: it ended with status 1:\n"),
    ] {
        assert_eq!(faults(&current.replace(from, to), true)?, [fault]);
    }
    Ok(())
}
