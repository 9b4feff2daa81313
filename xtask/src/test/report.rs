//! What a test run prints: libtest's own lines for each job, then times, skipped tests and totals.

use std::cmp::Reverse;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::job::{Outcome, Verdict};

/// How a test says that a program it needs is not installed.
const MISSING_PROGRAM: &str = "skipped: ";
/// How it says that it may not mount, trace or create network namespaces.
const MISSING_PRIVILEGE: &str = "skipped (no privilege): ";
const SLOWEST_SHOWN: usize = 5;

/// Prints a job that has ended; what its tests printed only if it failed.
pub(super) fn job(outcome: &Outcome) {
    println!("\n     Running {}", outcome.name);
    // libtest prints the output of tests that passed, then of those that failed, then its result.
    let failures = outcome.stdout.find("\nfailures:\n").unwrap_or(outcome.stdout.len());
    let (before, failures) = outcome.stdout.split_at(failures);
    let is_libtests = |line: &&str| line.starts_with("test ") || line.starts_with("running ");
    before.lines().filter(is_libtests).for_each(|line| println!("{line}"));
    if outcome.failure.is_some() {
        println!("{failures}{}", outcome.stderr);
    }
}

/// Prints the end of a run, and writes all times to a file.
pub(super) fn summary(outcomes: &[Outcome], time: Duration, times_file: &Path) -> Result<()> {
    let mut jobs: Vec<_> = outcomes.iter().collect();
    jobs.sort_by_key(|job| Reverse(job.time));
    let mut tests: Vec<_> = outcomes.iter().flat_map(|outcome| &outcome.tests).collect();
    tests.sort_by_key(|test| Reverse(test.time));
    let mut table = String::from("seconds     CPU  module\n");
    for job in jobs {
        let (time, cpu) = (job.time.as_secs_f64(), job.cpu_time.as_secs_f64());
        writeln!(table, "{time:7.1} {cpu:7.1}  {}", job.name)?;
    }
    table += "\nseconds  test\n";
    println!("\nSlowest tests (all times are in {}):", times_file.display());
    for (place, test) in tests.iter().enumerate() {
        let line = format!("{:7.1}  {}", test.time.as_secs_f64(), test.name);
        writeln!(table, "{line}")?;
        if place < SLOWEST_SHOWN {
            println!("{line}");
        }
    }
    std::fs::write(times_file, table).with_context(|| times_file.display().to_string())?;
    let mut skipped = 0;
    for outcome in outcomes {
        for line in skips(outcome, MISSING_PROGRAM).chain(skips(outcome, MISSING_PRIVILEGE)) {
            println!("WARNING: {}: {line}", outcome.name);
            skipped += 1;
        }
    }
    let count = |verdict| tests.iter().filter(|test| test.verdict == verdict).count();
    let [passed, failed, ignored] = [Verdict::Passed, Verdict::Failed, Verdict::Ignored].map(count);
    println!(
        "\nIn all: {passed} passed ({skipped} of them skipped), {failed} failed, {ignored} ignored, in {} s",
        time.as_secs()
    );
    Ok(())
}

/// What makes the run fail. With `strict`, so does a test skipped for a missing program.
pub(super) fn complaints(outcome: &Outcome, strict: bool) -> Vec<String> {
    let failed = outcome.tests.iter().filter(|test| test.verdict == Verdict::Failed);
    let mut complaints: Vec<_> = failed.map(|test| format!("failed: {}", test.name)).collect();
    if let Some(failure) = &outcome.failure
        && complaints.is_empty()
    {
        complaints.push(format!("failed: {} ({failure})", outcome.name));
    }
    if strict {
        let skipped = skips(outcome, MISSING_PROGRAM);
        complaints.extend(skipped.map(|line| format!("{}: {line}", outcome.name)));
    }
    complaints
}

fn skips<'a>(outcome: &'a Outcome, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = outcome.stdout.lines().chain(outcome.stderr.lines());
    lines.filter(move |line| line.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_fails_a_strict_run_only() {
        let printed = |text: &str| Outcome { stdout: text.to_owned(), ..Outcome::default() };
        assert_eq!(complaints(&printed("skipped: no etcd\n"), true).len(), 1);
        assert!(complaints(&printed("skipped: no etcd\n"), false).is_empty());
        assert!(complaints(&printed("skipped (no privilege): mount\n"), true).is_empty());
    }

    #[test]
    fn a_process_that_dies_without_a_failed_test_fails_the_run() {
        let outcome = Outcome { failure: Some("signal: 11".to_owned()), ..Outcome::default() };
        assert_eq!(complaints(&outcome, false).len(), 1);
    }
}
