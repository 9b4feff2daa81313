//! The releases from 0.2.0 on. They share their tests; each has a directory in `tests/released`.

use std::fmt;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};

use super::{Build, released_file};

/// Ordered by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Release {
    V0_2,
    V0_3,
    V0_4,
    V0_5,
}

impl Release {
    pub const ALL: [Release; 3] = [Release::V0_2, Release::V0_3, Release::V0_4];
    pub const LAST: Release = Release::V0_4;
    /// The current build. It has no files yet, but the fixtures and tours already have what it adds.
    pub const NEXT: Release = Release::V0_5;

    /// Runs a test for each release whose binaries the Makefile has named, newest first.
    pub fn for_each_built(test: impl Fn(Release) -> Result<()>) -> Result<()> {
        let built = Release::ALL.into_iter().rev().filter(|release| release.binaries().is_ok());
        ensure!(built.clone().count() > 0, "set SIXFOLD_RELEASE_DIR, or run `make test-upgrade`");
        for release in built {
            test(release).with_context(|| format!("with release {release}"))?;
        }
        Ok(())
    }

    fn variable(self, suffix: &str) -> String {
        match self {
            Release::V0_2 => format!("SIXFOLD_RELEASE_0_2_{suffix}"),
            Release::V0_3 => format!("SIXFOLD_RELEASE_0_3_{suffix}"),
            Release::LAST => format!("SIXFOLD_RELEASE_{suffix}"),
            Release::NEXT => unreachable!("the current build needs no variable"),
        }
    }

    fn directory(self, suffix: &str) -> Result<PathBuf> {
        let variable = self.variable(suffix);
        let given = std::env::var_os(&variable).filter(|path| !path.is_empty());
        given.map(PathBuf::from).with_context(|| format!("{variable} is not set"))
    }

    /// The directory of its `sixfold` and its preload libraries.
    pub fn binaries(self) -> Result<PathBuf> {
        self.directory("DIR")
    }

    /// The root of its source tree.
    pub fn source(self) -> Result<PathBuf> {
        if self == Release::NEXT {
            return Ok(released_file("../.."));
        }
        self.directory("SOURCE")
    }

    pub(super) fn build(self) -> Result<Build> {
        if self == Release::NEXT {
            return Ok(Build::current());
        }
        Build::named_by(&self.variable("DIR"))
    }

    /// The name of one of its files, relative to `tests/released`.
    pub fn file(self, name: &str) -> String {
        format!("{self}/{name}")
    }
}

impl fmt::Display for Release {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Release::V0_2 => "0.2.0",
            Release::V0_3 => "0.3.0",
            Release::V0_4 => "0.4.0",
            Release::V0_5 => "0.5.0",
        })
    }
}
