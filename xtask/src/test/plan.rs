//! Builds the workspace, asks each test binary for its tests and groups them into jobs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::cargo::cargo;

/// Jobs that start first, longest first, so that the run does not end with one of them alone.
const LONGEST: &[&str] =
    &["e2e::kubernetes", "e2e::operations", "e2e::upgrade", "e2e::mysql", "oracle", "e2e::systemd"];
/// The list of the tests that only a full run includes.
const FULL_ONLY: &str = "tests/full-only.txt";
/// The name of the job that runs the examples in documentation.
const DOC_TESTS: &str = "doc-tests";

/// Which tests run when there is no filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Those that are not in [`FULL_ONLY`].
    Usual,
    Full,
    /// All, with each end-to-end test as a job of its own.
    Resumable,
}

/// What was built.
#[derive(Debug)]
pub(super) struct Build {
    /// `target/debug`.
    pub directory: PathBuf,
    /// The preload library.
    pub shim: PathBuf,
    binaries: Vec<Binary>,
}

#[derive(Debug)]
struct Binary {
    name: String,
    is_integration: bool,
    executable: PathBuf,
    package: PathBuf,
}

/// Tests that run in one process, one after another.
#[derive(Debug)]
pub(super) struct Job {
    /// `binary::module` for integration tests, the crate's name for unit tests.
    pub name: String,
    /// What comes before a test's own name in filters and reports.
    pub binary: String,
    pub command: Command,
}

/// Builds the whole workspace at once: a choice of packages would change the features of
/// dependencies, and compile them again.
pub(super) fn build(root: &Path) -> Result<Build> {
    let output = cargo(root)
        .args(["build", "--locked", "--workspace", "--lib", "--bins", "--tests", "--examples"])
        .arg("--message-format=json-render-diagnostics")
        .stderr(Stdio::inherit())
        .output()
        .context("cannot run cargo")?;
    ensure!(output.status.success(), "the tests do not build");
    let (mut binaries, mut shim) = (Vec::new(), None);
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let message: Value = serde_json::from_str(line).context("cargo's output")?;
        let path = |value: &Value| value.as_str().map(PathBuf::from);
        let target = &message["target"];
        if message["profile"]["test"] == true {
            let manifest = path(&message["manifest_path"]).context("a test's manifest")?;
            binaries.push(Binary {
                name: target["name"].as_str().context("a test's name")?.to_owned(),
                is_integration: target["kind"][0] == "test",
                executable: path(&message["executable"]).context("a test's executable")?,
                package: manifest.parent().context("a package's directory")?.to_owned(),
            });
        } else if target["name"] == "sixfold_shim" {
            shim = shim.or(path(&message["filenames"][0]));
        }
    }
    let shim = shim.context("the preload library was not built")?;
    let directory = shim.parent().context("the build's directory")?.to_owned();
    Ok(Build { directory, shim, binaries })
}

/// The jobs that run the tests chosen by `filters`, in the order in which they start.
pub(super) fn jobs(
    root: &Path,
    build: &Build,
    filters: &[String],
    scope: Scope,
) -> Result<Vec<Job>> {
    let text = std::fs::read_to_string(root.join(FULL_ONLY)).context(FULL_ONLY)?;
    let full_only: Vec<_> = text.lines().filter(|l| !l.is_empty() && !l.starts_with('#')).collect();
    let is_chosen = |name: &str| match filters {
        [] => scope != Scope::Usual || !full_only.iter().any(|pattern| name.contains(pattern)),
        _ => filters.iter().any(|filter| name.contains(filter)),
    };
    let mut unused = full_only.clone();
    let mut jobs = Vec::new();
    for binary in &build.binaries {
        let mut tests = list(binary, &[])?;
        tests.retain(|test| {
            let name = format!("{}::{test}", binary.name);
            unused.retain(|pattern| !name.contains(pattern));
            is_chosen(&name)
        });
        let groups = if scope == Scope::Resumable && binary.name == "e2e" {
            // The job of an ignored test would count as passed.
            let ignored = list(binary, &["--ignored"])?;
            tests.retain(|test| !ignored.contains(test));
            tests.into_iter().map(|test| (format!("e2e::{test}"), vec![test])).collect()
        } else {
            group(&binary.name, binary.is_integration, tests)
        };
        for (mut name, tests) in groups {
            // Results are recorded by name, and a crate's unit tests may have this one.
            if scope == Scope::Resumable && binary.is_integration && name == binary.name {
                name += "::*";
            }
            let mut command = Command::new(&binary.executable);
            command.args(["--test-threads=1", "--show-output", "--exact"]).args(tests);
            command.current_dir(&binary.package).env("CARGO_MANIFEST_DIR", &binary.package);
            jobs.push(Job { name, binary: binary.name.clone(), command });
        }
    }
    ensure!(unused.is_empty(), "{FULL_ONLY} names tests that do not exist: {}", unused.join(", "));
    if is_chosen(DOC_TESTS) {
        let mut command = cargo(root);
        command.args(["test", "--locked", "--workspace", "--doc", "--no-fail-fast"]);
        jobs.push(Job { name: DOC_TESTS.to_owned(), binary: DOC_TESTS.to_owned(), command });
    }
    ensure!(!jobs.is_empty(), "no test's name contains {}", filters.join(" or "));
    // Tests that only compute come last: they keep every core busy to the end.
    jobs.sort_by_key(|job| {
        let place = LONGEST.iter().position(|name| *name == job.name);
        (place.unwrap_or(LONGEST.len()), job.binary != "e2e", job.name.clone())
    });
    Ok(jobs)
}

fn list(binary: &Binary, options: &[&str]) -> Result<Vec<String>> {
    let output = Command::new(&binary.executable)
        .args(["--list", "--format=terse"])
        .args(options)
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot run {}", binary.executable.display()))?;
    ensure!(output.status.success(), "{} does not list its tests", binary.name);
    let listed = String::from_utf8_lossy(&output.stdout);
    Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

/// Tests by the name of their job.
fn group(binary: &str, by_module: bool, tests: Vec<String>) -> BTreeMap<String, Vec<String>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for test in tests {
        let name = match test.split_once("::") {
            Some((module, _)) if by_module => format!("{binary}::{module}"),
            _ => binary.to_owned(),
        };
        groups.entry(name).or_default().push(test);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_test_is_in_exactly_one_job() {
        let tests = || ["a::one", "a::b::two", "ab::three", "four"].map(str::to_owned).to_vec();
        let groups = group("it", true, tests());
        assert_eq!(groups.keys().collect::<Vec<_>>(), ["it", "it::a", "it::ab"]);
        assert_eq!(groups["it::a"], ["a::one", "a::b::two"]);
        assert_eq!(groups.values().flatten().count(), 4);
        assert_eq!(group("unit", false, tests())["unit"], tests());
    }
}
