//! Builds the workspace, and asks each test binary for its tests.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::cargo::cargo;

/// The binary of the end-to-end tests.
pub(super) const END_TO_END: &str = "e2e";

/// Which end-to-end tests are compiled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Journeys,
    WithSuites,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Profile {
    /// The build of `make run`.
    #[default]
    Release,
    Debug,
}

/// What was built.
#[derive(Debug)]
pub(super) struct Build {
    /// The preload library.
    pub shim: PathBuf,
    pub binaries: Vec<Binary>,
}

#[derive(Debug)]
pub(super) struct Binary {
    pub name: String,
    pub is_integration: bool,
    pub executable: PathBuf,
    pub package: PathBuf,
    /// Without the binary's name.
    pub tests: Vec<String>,
    /// Those of them that only a make target of their own runs.
    pub ignored: Vec<String>,
}

impl Binary {
    /// The name that filters and reports use.
    pub fn full_name(&self, test: &str) -> String {
        format!("{}::{test}", self.name)
    }
}

impl Build {
    pub fn full_names(&self) -> impl Iterator<Item = String> {
        self.binaries
            .iter()
            .flat_map(|binary| binary.tests.iter().map(|test| binary.full_name(test)))
    }
}

/// Builds the whole workspace at once: a choice of packages would change the features of
/// dependencies, and compile them again.
pub(super) fn build(root: &Path, content: Content, profile: Profile) -> Result<Build> {
    let output = cargo(root)
        .args(["build", "--locked", "--workspace", "--lib", "--tests"])
        .args(["--bin=sixfold", "--bin=sixfold-operator", "--example=put_and_get"])
        .args((profile == Profile::Release).then_some("--release"))
        .args((content == Content::WithSuites).then_some("--features=sixfold-tests/suites"))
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
            let executable = path(&message["executable"]).context("a test's executable")?;
            binaries.push(Binary {
                name: target["name"].as_str().context("a test's name")?.to_owned(),
                is_integration: target["kind"][0] == "test",
                tests: list(&executable, &[])?,
                ignored: list(&executable, &["--ignored"])?,
                executable,
                package: manifest.parent().context("a package's directory")?.to_owned(),
            });
        } else if target["name"] == "sixfold_shim" {
            shim = shim.or(path(&message["filenames"][0]));
        }
    }
    let shim = shim.context("the preload library was not built")?;
    Ok(Build { shim, binaries })
}

fn list(executable: &Path, options: &[&str]) -> Result<Vec<String>> {
    let output = Command::new(executable)
        .args(["--list", "--format=terse"])
        .args(options)
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot run {}", executable.display()))?;
    ensure!(output.status.success(), "{} does not list its tests", executable.display());
    let listed = String::from_utf8_lossy(&output.stdout);
    Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}
