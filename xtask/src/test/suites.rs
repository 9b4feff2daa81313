//! The named suites: which tests each has, and which folders those cover.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};

pub(super) const FILE: &str = "tests/suites.txt";
/// The suite that has a debug build.
const DEBUG: &str = "debug";
pub(super) const END_TO_END_SOURCES: &str = "tests/tests/e2e/";

#[derive(Debug, Default)]
pub(super) struct Suite {
    pub name: String,
    /// Whole names of tests, or of their modules.
    pub tests: Vec<String>,
    covers: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Suites(pub Vec<Suite>);

/// Whether a test has this name, or lies in the module of this name.
pub(super) fn is_within(test: &str, name: &str) -> bool {
    test.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The module of end-to-end tests that a file belongs to.
pub(super) fn module_of(file: &str) -> Option<&str> {
    file.strip_prefix(END_TO_END_SOURCES)?.split(['/', '.']).next()
}

impl Suite {
    pub fn is_debug(&self) -> bool {
        self.name == DEBUG
    }

    pub fn has(&self, test: &str) -> bool {
        self.tests.iter().any(|name| is_within(test, name))
    }

    fn covers(&self, file: &str) -> bool {
        module_of(file).is_some_and(|module| self.has(&format!("e2e::{module}")))
            || self.covers.iter().any(|folder| Path::new(file).starts_with(folder))
    }
}

impl Suites {
    pub fn read(root: &Path) -> Result<Suites> {
        let text = std::fs::read_to_string(root.join(FILE)).context(FILE)?;
        let suites = Suites::parse(&text).context(FILE)?;
        for folder in suites.0.iter().flat_map(|suite| &suite.covers) {
            ensure!(root.join(folder).exists(), "{FILE} names {folder}, which does not exist");
        }
        Ok(suites)
    }

    fn parse(text: &str) -> Result<Suites> {
        let mut suites = Vec::<Suite>::new();
        for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
            let mut words = line.split_whitespace().map(str::to_owned);
            match (words.next().as_deref(), suites.last_mut()) {
                (None, _) => {}
                (Some("suite"), _) => {
                    suites.extend(words.map(|name| Suite { name, ..Suite::default() }))
                }
                (Some("covers"), Some(suite)) => suite.covers.extend(words),
                (Some("tests"), Some(suite)) => suite.tests.extend(words),
                (Some("e2e"), Some(suite)) => {
                    suite.tests.extend(words.map(|module| format!("e2e::{module}")))
                }
                _ => bail!(
                    "`{line}` must begin with `suite`, or after that with `covers`, `e2e` or `tests`"
                ),
            }
        }
        Ok(Suites(suites))
    }

    /// Of several, the last has it.
    pub fn of(&self, test: &str) -> Option<&Suite> {
        self.0.iter().rfind(|suite| suite.has(test))
    }

    /// The names are separated by spaces or commas, and `all` stands for every suite.
    pub fn named(&self, names: &str) -> Result<Vec<&Suite>> {
        let names = Vec::from_iter(names.split([' ', ',']).filter(|name| !name.is_empty()));
        let runnable = self.0.iter().filter(|suite| !suite.tests.is_empty());
        let known =
            Vec::from_iter(runnable.clone().map(|suite| suite.name.as_str()).chain(["all"]));
        ensure!(
            !names.is_empty() && names.iter().all(|name| known.contains(name)),
            "set SUITE to some of: {}",
            known.join(", ")
        );
        Ok(runnable
            .filter(|suite| names.contains(&"all") || names.contains(&suite.name.as_str()))
            .collect())
    }

    /// A file that no suite names may matter to all of them, unless it is a document.
    pub fn covering(&self, files: &[&str]) -> Vec<&Suite> {
        let concerns_all = |file: &str| {
            !file.ends_with(".md")
                && !self.0.iter().any(|suite| !suite.is_debug() && suite.covers(file))
        };
        let is_concerned = |suite: &&Suite| {
            files.iter().any(|file| suite.covers(file) || (!suite.is_debug() && concerns_all(file)))
        };
        self.0.iter().filter(|suite| !suite.tests.is_empty()).filter(is_concerned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "suite one\n covers crates/a\n e2e backup\n# remark\n\nsuite two\n e2e backups\nsuite none\n covers fuzz\nsuite debug\n covers core\n e2e backup::panics";

    fn names(suites: &[&Suite]) -> String {
        Vec::from_iter(suites.iter().map(|suite| suite.name.as_str())).join(" ")
    }

    #[test]
    fn a_change_runs_the_suites_that_name_it_and_an_unknown_one_runs_all() -> Result<()> {
        let suites = Suites::parse(TEXT)?;
        for (file, expected) in [
            ("crates/a/src/lib.rs", "one"),
            ("crates/ab/src/lib.rs", "one two"),
            ("tests/tests/e2e/backups/mod.rs", "two"),
            ("tests/tests/e2e/backup.rs", "one"),
            ("fuzz/Cargo.toml", ""),
            ("core/lib.rs", "one two debug"),
            ("README.md", ""),
        ] {
            assert_eq!(names(&suites.covering(&[file])), expected, "{file}");
        }
        Ok(())
    }

    #[test]
    fn unknown_names_and_lines_are_refused() -> Result<()> {
        let suites = Suites::parse(TEXT)?;
        assert_eq!(
            [names(&suites.named("two,")?), names(&suites.named("all")?)],
            ["two", "one two debug"]
        );
        assert!(["", "none", "one three"].iter().all(|wrong| suites.named(wrong).is_err()));
        assert!(["covers a", "suite a\ncover b"].iter().all(|wrong| Suites::parse(wrong).is_err()));
        Ok(())
    }
}
