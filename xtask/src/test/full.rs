//! `cargo xtask test-full`: every test and suite on one revision, in parts. A later run goes on where this one has ended.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use super::choice::{self, Choice};
use super::journal::{Entry, Journal};
use super::plan::Job;
use super::{Options, report, results, run_jobs};

/// With the limit of one test, that keeps a part of tests under an hour.
const STARTS_JOBS_FOR: Duration = Duration::from_secs(25 * 60);
/// Each is a part. Long builds are parts of their own.
const SUITES: &[&str] = &[
    "make test-suite SUITE=debug FULL=1 TEST_FLAGS=--strict",
    "make test DEBUG=1 TEST_FLAGS=--strict",
    "make test-suite SUITE=all DEBUG=1 TEST_FLAGS=--strict",
    "make test-doc",
    "make test-version PG=16",
    "make test-version PG=17",
    "make test-version PG=18",
    "make test-instructions",
    "make test-model",
    "make release-0.1.0",
    "make release-0.2.0",
    "make release-0.3.0",
    "make release-0.4.0",
    "make test-upgrade",
    "make test-etcd",
    "make test-install",
    "make test-arm-tour",
    "make test-arm-units",
    "make test-drivers",
    "make test-kubernetes ARGS=helm",
    "make test-kubernetes ARGS=gitops",
    "make test-kubernetes ARGS=fleet",
    "make test-kubernetes ARGS=mysql",
    "make test-large",
    "make test-mariadb",
    "make test-mysql",
    "make test-mysql-pages",
    "make test-django",
    "make test-postgres",
    NEEDS_SOURCE,
    "make test-postgres PG=17",
    "make test-postgres PG=18",
];
/// Debian has no source of this version.
const NEEDS_SOURCE: &str = "make test-postgres PG=16";

struct Run<'a> {
    root: &'a Path,
    options: &'a Options,
    revision: String,
    /// The names of all jobs and suites, chosen or not.
    all: Vec<String>,
    journal: Journal,
    report: PathBuf,
    parts_left: usize,
}

/// Complains unless everything that was chosen has passed, in this run or an earlier one.
pub(crate) fn run(root: &Path, arguments: &[&str]) -> Result<Vec<String>> {
    let options = &Options { full: true, ..Options::parse(arguments)? };
    let revision = revision(root)?;
    let filters = match &options.choice {
        Choice::Usual => &[][..],
        Choice::Matching(words) => words,
        _ => bail!("a full run takes filters, but not --suites, --changed or --slice"),
    };
    let mut jobs = choice::every_test(root, options.profile)?;
    let names = jobs.iter().map(|job| job.name.as_str()).chain(SUITES.iter().copied());
    let all = Vec::from_iter(names.map(str::to_owned));
    ensure!(BTreeSet::from_iter(&all).len() == all.len(), "two test binaries have the same name");
    let chosen = choose(&all, filters)?;

    let directory = results(root)?.join("test-full");
    std::fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
    let journal = Journal::open(&directory.join(format!("{revision}.jsonl")))?;
    let report = directory.join(format!("{revision}.md"));
    // Failures are repeated last, so that a lasting one holds nothing up.
    let rounds = [None, Some(false)].map(|state| {
        Vec::from_iter(chosen.iter().filter(|name| journal.has_passed(name) == state))
    });
    let parts_left = options.parts.unwrap_or(usize::MAX);
    let mut run = Run { root, options, revision, all, journal, report, parts_left };
    for due in rounds {
        run.tests(jobs.extract_if(.., |job| due.contains(&&job.name)).collect())?;
        for suite in due.iter().filter(|name| SUITES.contains(&name.as_str())) {
            run.suite(suite)?;
        }
    }
    println!("\n{}; see {}", run.journal.totals(&run.all), run.report.display());
    let with = |state| chosen.iter().filter(|name| run.journal.has_passed(name) == state).collect();
    let [failed, left]: [Vec<_>; 2] = [Some(false), None].map(with);
    let failed = failed.iter().map(|name| format!("failed: {name}"));
    let left =
        (!left.is_empty()).then(|| format!("{} are left; run it again to go on", left.len()));
    Ok(failed.chain(left).collect())
}

/// A filter that begins with `!` leaves out the names that contain the rest of it.
fn is_chosen(name: &str, filters: &[String]) -> bool {
    let (excluded, wanted): (Vec<_>, Vec<_>) =
        filters.iter().partition(|word| word.starts_with('!'));
    (wanted.is_empty() || wanted.iter().any(|word| name.contains(*word)))
        && !excluded.iter().any(|word| name.contains(&word[1..]))
}

fn choose(all: &[String], filters: &[String]) -> Result<Vec<String>> {
    let mut chosen = all.to_vec();
    chosen.retain(|name| is_chosen(name, filters));
    if std::env::var_os("SIXFOLD_PG16_SOURCE").is_none()
        && let Some(at) = chosen.iter().position(|name| name == NEEDS_SOURCE)
    {
        println!(
            "Left out: `{}`. Set SIXFOLD_PG16_SOURCE to its source archive.",
            chosen.remove(at)
        );
    }
    ensure!(!chosen.is_empty(), "no test or suite to run matches `{}`", filters.join(" "));
    Ok(chosen)
}

/// The commit, with a hash of the uncommitted changes if there are any.
fn revision(root: &Path) -> Result<String> {
    let shell = |script: &str| {
        let output = Command::new("sh").args(["-ec", script]).current_dir(root).output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "a full run needs a git checkout: {said}");
        Ok(output.stdout)
    };
    let commit = String::from_utf8(shell("git rev-parse --short=12 HEAD")?)?.trim().to_owned();
    let changes =
        shell("git diff --binary HEAD; git ls-files -oz --exclude-standard | xargs -0r cksum --")?;
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&changes);
    Ok(if changes.is_empty() { commit } else { format!("{commit}-changed-{hash:016x}") })
}

impl Run<'_> {
    /// Its number, unless this run has had its parts.
    fn begin_part(&mut self, content: &str) -> Option<u64> {
        self.parts_left = self.parts_left.checked_sub(1)?;
        let part = self.journal.next_part();
        println!("\nPart {part}: {content} (so far {})", self.journal.totals(&self.all));
        Some(part)
    }

    fn record(&mut self, part: u64, began: Instant, name: &str, failure: String) -> Result<()> {
        let seconds = began.elapsed().as_secs();
        self.journal.append(Entry { part, name: name.to_owned(), seconds, failure })?;
        std::fs::write(&self.report, self.journal.report(&self.revision, &self.all))
            .with_context(|| format!("cannot write {}", self.report.display()))
    }

    fn tests(&mut self, mut waiting: VecDeque<Job>) -> Result<()> {
        while !waiting.is_empty()
            && let Some(part) = self.begin_part("tests")
        {
            let began = Instant::now();
            let next =
                || (began.elapsed() < STARTS_JOBS_FOR).then(|| waiting.pop_front()).flatten();
            run_jobs(self.options, next, |outcome| {
                let failure = report::complaints(&outcome, true).join("\n");
                self.record(part, began, &outcome.name, failure)
            })?;
        }
        Ok(())
    }

    fn suite(&mut self, line: &str) -> Result<()> {
        let Some(part) = self.begin_part(line) else { return Ok(()) };
        // It builds what it needs from the checkout.
        ensure!(
            revision(self.root)? == self.revision,
            "the checkout has changed; go back to {} to continue its run",
            self.revision
        );
        let began = Instant::now();
        let mut make = crate::cargo::tool(self.root, "make".into());
        make.arg("--no-print-directory").args(line.split(' ').skip(1));
        let status = make.status().context("cannot run make")?;
        let failure = if status.success() { String::new() } else { status.to_string() };
        self.record(part, began, line, failure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_choose_and_exclude() {
        let chosen = |words: &str| {
            let filters = Vec::from_iter(words.split_whitespace().map(str::to_owned));
            ["backup", "e2e::backup::restores", "wire"].map(|name| is_chosen(name, &filters))
        };
        assert_eq!(chosen(""), [true; 3]);
        assert_eq!(chosen("backup"), [true, true, false]);
        assert_eq!(chosen("!e2e::"), [true, false, true]);
        assert_eq!(chosen("backup !e2e::"), [true, false, false]);
    }
}
