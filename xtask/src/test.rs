//! `cargo xtask test`: the workspace's tests, several modules at a time.
//!
//! `cargo test` runs one binary after another, and end-to-end tests mostly wait. Here each module of
//! tests is a process of its own; libtest still runs the tests and prints their results.
//!
//! Reading order: [`build`], [`suites`], [`choice`] and [`plan`] (what runs, in which order), [`job`] (one process),
//! [`scratch`] (where test files go), [`report`] (what is printed); [`full`] and [`journal`] (a run that can be resumed).

mod build;
pub(crate) mod choice;
pub(crate) mod full;
mod job;
mod journal;
mod plan;
mod report;
mod scratch;
mod suites;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use build::Profile;
use choice::Choice;
use job::{Outcome, Running};
use plan::Job;
use scratch::Scratch;

/// Modules that run at a time, at most. More do not shorten a run, which cannot end before its longest
/// module, and each needs memory.
const JOBS_MAX: usize = 8;
/// What the largest cluster of a journey and of a suite takes, with room to spare.
const JOURNEY_BYTES: u64 = 2 << 30;
const SUITE_BYTES: u64 = 3 << 30;

/// The command line.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    /// All tests, seeds and rounds, on a real disk.
    full: bool,
    /// A skipped test fails the run.
    strict: bool,
    profile: Profile,
    jobs: Option<usize>,
    /// A full run ends after so many.
    parts: Option<usize>,
    choice: Choice,
}

impl Options {
    fn parse(arguments: &[&str]) -> Result<Options> {
        let (mut options, mut arguments) = (Options::default(), arguments.iter());
        while let Some(&argument) = arguments.next() {
            match argument {
                "--full" => options.full = true,
                "--strict" => options.strict = true,
                "--debug" => options.profile = Profile::Debug,
                "--jobs" => options.jobs = Some(count(argument, arguments.next())?),
                "--parts" => options.parts = Some(count(argument, arguments.next())?),
                "--suites" => options.choose(Choice::Suites(text(argument, arguments.next())?))?,
                "--changed" => {
                    options.choose(Choice::Changed(text(argument, arguments.next())?))?
                }
                "--slice" => {
                    let minutes = u32::try_from(count(argument, arguments.next())?)?;
                    options.choose(Choice::Slice(Duration::from_mins(minutes.into())))?;
                }
                _ if argument.starts_with('-') => {
                    bail!("unknown option {argument}; `cargo xtask` lists them")
                }
                word => match &mut options.choice {
                    Choice::Matching(words) => words.push(word.to_owned()),
                    _ => options.choose(Choice::Matching(vec![word.to_owned()]))?,
                },
            }
        }
        Ok(options)
    }

    fn choose(&mut self, choice: Choice) -> Result<()> {
        ensure!(
            self.choice == Choice::Usual,
            "give only one of --suites, --changed, --slice and filters"
        );
        self.choice = choice;
        Ok(())
    }
}

fn text(option: &str, value: Option<&&str>) -> Result<String> {
    value.map(ToString::to_string).with_context(|| format!("{option} takes a value"))
}

fn count(option: &str, value: Option<&&str>) -> Result<usize> {
    let count = value.and_then(|value| value.parse().ok()).filter(|count| *count > 0);
    count.with_context(|| format!("{option} takes a number above 0"))
}

/// Builds and runs the tests; one complaint for each failure.
pub(crate) fn run(root: &Path, arguments: &[&str]) -> Result<Vec<String>> {
    let options = Options::parse(arguments)?;
    ensure!(options.parts.is_none(), "only `cargo xtask test-full` has --parts");
    let jobs = options.choice.plan(root, options.profile, options.full)?;
    if jobs.is_empty() {
        return Ok(Vec::new());
    }
    let (total, mut waiting) = (jobs.len(), jobs.into_iter());
    let limit = if let Choice::Slice(limit) = options.choice { limit } else { Duration::MAX };
    let began = Instant::now();
    let mut finished = Vec::new();
    let keep = |outcome| {
        finished.push(outcome);
        report::progress(&finished, total, began.elapsed());
        Ok(())
    };
    run_jobs(&options, || waiting.next().filter(|_| began.elapsed() < limit), keep)?;
    if finished.len() < total {
        println!(
            "\nThis slice leaves {} of {total} jobs to other commits.",
            total - finished.len()
        );
    }
    report::summary(&finished, began.elapsed(), &results(root)?.join("test-times.txt"))?;
    Ok(finished.iter().flat_map(|outcome| report::complaints(outcome, options.strict)).collect())
}

/// The directory for times and reports.
fn results(root: &Path) -> Result<PathBuf> {
    let directory = root.join("target");
    std::fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
    Ok(directory)
}

/// Runs jobs side by side until `next` has no more.
fn run_jobs(
    options: &Options,
    mut next: impl FnMut() -> Option<Job>,
    mut finished: impl FnMut(Outcome) -> Result<()>,
) -> Result<()> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    // The suites get fewer slots, because they replace a writer that has had no CPU for 2.5 seconds.
    let (slots, bytes_each) = if options.choice == Choice::Usual && !options.full {
        (cores * 2, JOURNEY_BYTES)
    } else {
        (cores + 1, SUITE_BYTES)
    };
    let slots = options.jobs.unwrap_or(slots.min(JOBS_MAX));
    let scratch = Scratch::new(slots as u64 * bytes_each, !options.full)?;
    let mut running = Vec::new();
    loop {
        while running.len() < slots
            && let Some(job) = next()
        {
            running.push(Running::start(job, &scratch, options.full)?);
        }
        if running.is_empty() {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(50));
        for mut job in std::mem::take(&mut running) {
            match job.poll()? {
                Some(outcome) => {
                    report::job(&outcome);
                    finished(outcome)?;
                }
                None => running.push(job),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_and_filters_are_told_apart_and_mistakes_are_refused() {
        let options = Options::parse(&["--jobs", "3", "e2e::grey", "--full"]).expect("valid");
        let choice = Choice::Matching(vec!["e2e::grey".to_owned()]);
        assert_eq!(options, Options { full: true, jobs: Some(3), choice, ..Options::default() });
        for wrong in [
            &["--jobs"][..],
            &["--jobs", "0"],
            &["--parts", "x"],
            &["--fill"],
            &["--slice", "1", "grey"],
        ] {
            assert!(Options::parse(wrong).is_err(), "{wrong:?}");
        }
    }
}
