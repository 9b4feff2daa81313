//! Chooses the tests of a run, and builds what has them.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::build::{Build, Content, END_TO_END, Profile, build};
use super::plan::{Grouping, Job, jobs};
use super::suites::{self, Suite, Suites, is_within};

/// The list of the suites' long tests.
const FULL_ONLY: &str = "tests/full-only.txt";
/// The journeys that are about noticing a writer that hangs. In the others, one that only lacks CPU is not replaced.
const DETECT_FAILURES: &[&str] = &["e2e::failover", "e2e::fencing"];

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Choice {
    /// `make test`, or in a full run everything.
    #[default]
    Usual,
    /// The tests whose `binary::module::name` contains one of these.
    Matching(Vec<String>),
    /// By their names.
    Suites(String),
    /// The suites that cover what has changed since this commit.
    Changed(String),
    /// The suites' tests in an order that depends on the commit, for as long as this.
    Slice(Duration),
}

/// Says in which runs a test is.
struct Lists {
    suites: Suites,
    long: Vec<String>,
}

impl Lists {
    fn read(root: &Path) -> Result<Lists> {
        let text = std::fs::read_to_string(root.join(FULL_ONLY)).context(FULL_ONLY)?;
        let long = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        Ok(Lists { suites: Suites::read(root)?, long: long.map(str::to_owned).collect() })
    }

    fn is_long(&self, test: &str) -> bool {
        // The runner has a module named `full` too.
        !is_within(test, "xtask") && self.long.iter().any(|pattern| test.contains(pattern))
    }

    /// The names of the tests of `make test`.
    fn build_usual(&self, root: &Path, profile: Profile) -> Result<(Build, BTreeSet<String>)> {
        let build = build(root, Content::Journeys, profile)?;
        let is_usual =
            |test: &String| is_within(test, END_TO_END) || self.suites.of(test).is_none();
        let usual = BTreeSet::from_iter(build.full_names().filter(is_usual));
        for test in &usual {
            ensure!(
                !self.is_long(test),
                "{test} is a long test; give it `#[cfg(feature = \"suites\")]`, or name it in {}",
                suites::FILE
            );
        }
        Ok((build, usual))
    }

    /// Also checks that no test is lost between the lists.
    fn build_all(&self, root: &Path, profile: Profile) -> Result<Build> {
        let build = build(root, Content::WithSuites, profile)?;
        let all = Vec::from_iter(build.full_names());
        for test in all.iter().filter(|test| is_within(test, END_TO_END)) {
            ensure!(self.suites.of(test).is_some(), "add the module of {test} to {}", suites::FILE);
        }
        for name in self.suites.0.iter().flat_map(|suite| &suite.tests) {
            ensure!(
                all.iter().any(|test| is_within(test, name)),
                "{} names {name}, which does not exist",
                suites::FILE
            );
        }
        for pattern in &self.long {
            ensure!(
                all.iter().any(|test| test.contains(pattern)),
                "{FULL_ONLY} names {pattern}, which does not exist"
            );
        }
        Ok(build)
    }

    fn plan_suites(
        &self,
        root: &Path,
        chosen: &[&Suite],
        profile: Profile,
        is_full: bool,
    ) -> Result<Vec<Job>> {
        let names = Vec::from_iter(chosen.iter().map(|suite| suite.name.as_str()));
        println!(
            "Suites to run: {}",
            if names.is_empty() { "none".to_owned() } else { names.join(", ") }
        );
        let fits = |test: &str| is_full || !self.is_long(test);
        let mut all = Vec::new();
        if chosen.iter().any(|suite| !suite.is_debug()) {
            all = jobs(&self.build_all(root, profile)?, Grouping::Modules, |test| {
                let is_chosen =
                    |suite: &Suite| !suite.is_debug() && names.contains(&suite.name.as_str());
                fits(test) && self.suites.of(test).is_some_and(is_chosen)
            });
        }
        if let Some(debug) = chosen.iter().find(|suite| suite.is_debug()) {
            all.extend(jobs(&self.build_all(root, Profile::Debug)?, Grouping::Modules, |test| {
                debug.has(test) || (fits(test) && !is_within(test, END_TO_END))
            }));
        }
        ensure!(
            chosen.is_empty() || !all.is_empty(),
            "these suites have only long tests; add FULL=1"
        );
        Ok(all)
    }
}

impl Choice {
    /// The jobs are in the order in which they start.
    pub fn plan(&self, root: &Path, profile: Profile, is_full: bool) -> Result<Vec<Job>> {
        let lists = Lists::read(root)?;
        match self {
            Choice::Usual if is_full => {
                Ok(jobs(&lists.build_all(root, profile)?, Grouping::Modules, |_| true))
            }
            Choice::Usual => {
                let (build, usual) = lists.build_usual(root, profile)?;
                let mut jobs = jobs(&build, Grouping::Modules, |test| usual.contains(test));
                for job in &mut jobs {
                    if job.binary == END_TO_END && !DETECT_FAILURES.contains(&job.name.as_str()) {
                        job.command.env("SIXFOLD_TEST_PATIENT", "1");
                    }
                }
                Ok(jobs)
            }
            Choice::Matching(words) => {
                let build = lists.build_all(root, profile)?;
                let matches = |test: &str| words.iter().any(|word| test.contains(word));
                let needs_debug = |test: &str| lists.suites.of(test).is_some_and(Suite::is_debug);
                let jobs = jobs(&build, Grouping::Modules, matches);
                ensure!(!jobs.is_empty(), "no test's name contains {}", words.join(" or "));
                ensure!(
                    profile == Profile::Debug
                        || build.full_names().any(|test| matches(&test) && !needs_debug(&test)),
                    "these tests need a debug build; add DEBUG=1"
                );
                Ok(jobs)
            }
            Choice::Suites(names) => {
                lists.plan_suites(root, &lists.suites.named(names)?, profile, is_full)
            }
            Choice::Changed(commit) => {
                let files = affected_files(root, commit)?;
                let files = Vec::from_iter(files.iter().map(String::as_str));
                lists.plan_suites(root, &lists.suites.covering(&files), profile, is_full)
            }
            Choice::Slice(_) => {
                let (_, usual) = lists.build_usual(root, profile)?;
                let build = lists.build_all(root, profile)?;
                let mut jobs = jobs(&build, Grouping::Tests, |test| {
                    !usual.contains(test) && !lists.is_long(test)
                });
                // Sources without their history always get the same slice.
                let commit = git(root, &["rev-parse", "HEAD"]).unwrap_or_default();
                let hasher = BuildHasherDefault::<DefaultHasher>::new();
                jobs.sort_by_key(|job| hasher.hash_one((&commit, &job.name)));
                Ok(jobs)
            }
        }
    }
}

/// The jobs of a full run.
pub(super) fn every_test(root: &Path, profile: Profile) -> Result<Vec<Job>> {
    Ok(jobs(&Lists::read(root)?.build_all(root, profile)?, Grouping::Tests, |_| true))
}

/// A line for each test, with the run that has it.
pub(crate) fn list(root: &Path) -> Result<String> {
    let lists = Lists::read(root)?;
    let (_, usual) = lists.build_usual(root, Profile::Release)?;
    let mut lines = Vec::new();
    for binary in lists.build_all(root, Profile::Release)?.binaries {
        for test in &binary.tests {
            let name = binary.full_name(test);
            let run = match lists.suites.of(&name).filter(|_| !usual.contains(&name)) {
                Some(suite) if suite.is_debug() => suite.name.clone(),
                _ if binary.ignored.contains(test) => "own-target".to_owned(),
                Some(suite) if lists.is_long(&name) => format!("{}/long", suite.name),
                Some(suite) => suite.name.clone(),
                None => "test".to_owned(),
            };
            lines.push(format!("{run:18} {name}\n"));
        }
    }
    lines.sort();
    Ok(lines.concat())
}

/// The files that have changed since a commit, and the end-to-end tests that import or read one of them.
fn affected_files(root: &Path, commit: &str) -> Result<Vec<String>> {
    let changed = git(
        root,
        &["diff", "-z", "--name-only", "--no-renames", "--end-of-options", commit, "--"],
    )? + &git(root, &["ls-files", "-z", "--others", "--exclude-standard"])?;
    let mut files = Vec::from_iter(changed.split_terminator('\0').map(str::to_owned));
    let mentions = Vec::from_iter(files.iter().map(|file| {
        suites::module_of(file).map_or_else(|| file.clone(), |module| format!("crate::{module}"))
    }));
    for source in git(root, &["ls-files", "-z", suites::END_TO_END_SOURCES])?.split_terminator('\0')
    {
        // A deleted file is among the changed ones already.
        let text = std::fs::read_to_string(root.join(source)).unwrap_or_default();
        if mentions.iter().any(|mention| text.contains(mention)) {
            files.push(source.to_owned());
        }
    }
    Ok(files)
}

fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    let output =
        Command::new("git").args(arguments).current_dir(root).output().context("cannot run git")?;
    ensure!(output.status.success(), "git: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
