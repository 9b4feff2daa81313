//! What a test run prints: libtest's own lines for each job, then times, skipped tests and totals.

use std::cmp::Reverse;
use std::collections::BTreeSet;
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
const CAUSE_LINES: usize = 12;
const CAUSE_WIDTH: usize = 300;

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

pub(super) fn progress(finished: &[Outcome], total: usize, time: Duration) {
    let failed = finished.iter().filter(|outcome| outcome.failure.is_some()).count();
    println!(
        "    Finished {} of {total} jobs in {} s; {failed} failed",
        finished.len(),
        time.as_secs()
    );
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
    table += "\nseconds     CPU  test\n";
    println!(
        "\nSlowest tests, in seconds elapsed and of CPU (all times are in {}):",
        times_file.display()
    );
    for (place, test) in tests.iter().enumerate() {
        let line = format!(
            "{:7.1} {:7.1}  {}",
            test.time.as_secs_f64(),
            test.cpu_time.as_secs_f64(),
            test.name
        );
        writeln!(table, "{line}")?;
        if place < SLOWEST_SHOWN {
            println!("{line}");
        }
    }
    std::fs::write(times_file, table).with_context(|| times_file.display().to_string())?;
    let skips: Vec<_> = outcomes.iter().flat_map(skips).collect();
    if !skips.is_empty() {
        println!(
            "\nSkipped, wholly or in part (as root and with micromamba, `make test` runs them all):"
        );
    }
    skips.iter().for_each(|(test, reason)| println!("  {test}: {reason}"));
    let skipped = skips.iter().map(|(test, _)| test).collect::<BTreeSet<_>>().len();
    let count = |verdict| tests.iter().filter(|test| test.verdict == verdict).count();
    let [passed, failed, ignored] = [Verdict::Passed, Verdict::Failed, Verdict::Ignored].map(count);
    println!(
        "\nIn all: {passed} passed ({skipped} of them skipped), {failed} failed, {ignored} ignored, in {} s",
        time.as_secs()
    );
    Ok(())
}

/// What makes the run fail. With `strict`, so does every skipped test.
pub(super) fn complaints(outcome: &Outcome, strict: bool) -> Vec<String> {
    let failed = outcome.tests.iter().filter(|test| test.verdict == Verdict::Failed);
    let mut complaints: Vec<_> =
        failed.map(|test| format!("failed: {}{}", test.name, cause(outcome, &test.name))).collect();
    if let Some(failure) = &outcome.failure
        && complaints.is_empty()
    {
        complaints.push(format!("failed: {} ({failure})", outcome.name));
    }
    if strict {
        let skips = skips(outcome).into_iter();
        complaints.extend(skips.map(|(test, reason)| format!("skipped: {test}: {reason}")));
    }
    complaints
}

/// The start of a failed test's panic or error, and of that error's causes, indented. In the full output they lie among
/// pages of logs, which a shortened CI log may show instead.
fn cause(outcome: &Outcome, test: &str) -> String {
    let name = test.split_once("::").map_or(test, |(_binary, name)| name);
    let heading = format!("---- {name} stdout ----");
    let printed = outcome.stdout.lines().skip_while(|line| *line != heading).skip(1);
    let lines: Vec<_> = printed
        .take_while(|line| !line.starts_with("---- ") && *line != "failures:")
        .skip_while(|line| !line.starts_with("Error: ") && !line.contains(" panicked at "))
        .take_while(|line| !line.eq_ignore_ascii_case("stack backtrace:"))
        .filter(|line| !line.is_empty())
        .collect();
    let causes_at = lines.iter().rposition(|line| *line == "Caused by:");
    let (error, causes) = lines.split_at(causes_at.unwrap_or(lines.len()));
    [error, causes]
        .into_iter()
        .flat_map(|lines| lines.iter().take(CAUSE_LINES))
        .flat_map(|line| "\n    ".chars().chain(line.chars().take(CAUSE_WIDTH)))
        .collect()
}

/// The skipped tests and their reasons. libtest puts a heading above what each test has printed.
fn skips(outcome: &Outcome) -> BTreeSet<(String, String)> {
    let binary = outcome.name.split("::").next().unwrap_or_default();
    let mut found = BTreeSet::new();
    for output in [&outcome.stdout, &outcome.stderr] {
        let mut test = outcome.name.clone();
        for line in output.lines() {
            let heading =
                line.strip_prefix("---- ").and_then(|rest| rest.strip_suffix(" stdout ----"));
            if let Some(name) = heading {
                test = format!("{binary}::{name}");
            } else if let Some(reason) = line.strip_prefix(MISSING_PROGRAM) {
                found.insert((test.clone(), reason.to_owned()));
            } else if let Some(reason) = line.strip_prefix(MISSING_PRIVILEGE) {
                found.insert((test.clone(), format!("needs root; {reason}")));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_skip_fails_a_strict_run_only_and_is_named() {
        let stdout = "---- a::one stdout ----\nskipped: no etcd\n\n\
                      ---- a::two stdout ----\nskipped (no privilege): mount\n";
        let outcome = Outcome { name: "it::a".into(), stdout: stdout.into(), ..Outcome::default() };
        assert!(complaints(&outcome, false).is_empty());
        assert_eq!(
            complaints(&outcome, true),
            ["skipped: it::a::one: no etcd", "skipped: it::a::two: needs root; mount"]
        );
    }

    #[test]
    fn the_cause_of_a_failure_is_found_among_logs() {
        let stdout = "---- a::one stdout ----\nINFO ready\nError: no row\n\nStack backtrace:\n 0: f\n\
                      ---- a::two stdout ----\nthread 'a::two' panicked at a.rs:1:\nonly 9\n\nfailures:\n";
        let outcome = Outcome { stdout: stdout.into(), ..Outcome::default() };
        assert_eq!(cause(&outcome, "it::a::one"), "\n    Error: no row");
        assert_eq!(
            cause(&outcome, "it::a::two"),
            "\n    thread 'a::two' panicked at a.rs:1:\n    only 9"
        );
    }

    #[test]
    fn logs_in_an_errors_context_do_not_hide_its_cause() {
        let logs = "INFO ready\n".repeat(100);
        let stdout = format!("---- a::one stdout ----\nError: {logs}\nCaused by:\n  refused\n");
        let outcome = Outcome { stdout, ..Outcome::default() };
        assert!(cause(&outcome, "it::a::one").ends_with("refused"));
    }

    #[test]
    fn a_process_that_dies_without_a_failed_test_fails_the_run() {
        let outcome = Outcome { failure: Some("signal: 11".to_owned()), ..Outcome::default() };
        assert_eq!(complaints(&outcome, false).len(), 1);
    }
}
