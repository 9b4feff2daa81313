//! The two releases of PgBouncer that pooled endpoints are tested with.

use std::path::PathBuf;

use super::Options;

/// A release of PgBouncer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PgBouncer {
    /// Debian 12's. `SIXFOLD_PGBOUNCER` can name it.
    V1_18,
    /// Debian 13's. `SIXFOLD_PGBOUNCER_1_24` can name it.
    V1_24,
}

/// The releases that are installed. Each missing one says that the test is skipped.
#[must_use]
pub fn pgbouncers() -> Vec<PgBouncer> {
    let both = [PgBouncer::V1_18, PgBouncer::V1_24];
    both.into_iter().filter(|release| release.is_installed()).collect()
}

impl PgBouncer {
    /// The path of its program.
    #[must_use]
    pub fn program(self) -> PathBuf {
        let (variable, usual) = match self {
            PgBouncer::V1_18 => ("SIXFOLD_PGBOUNCER", PathBuf::from("/usr/sbin/pgbouncer")),
            PgBouncer::V1_24 => (
                "SIXFOLD_PGBOUNCER_1_24",
                super::tools_dir().join("pgbouncer-1.24/usr/sbin/pgbouncer"),
            ),
        };
        std::env::var_os(variable).map_or(usual, PathBuf::from)
    }

    /// Says that the test is skipped if it is not.
    #[must_use]
    pub fn is_installed(self) -> bool {
        crate::installed::program(&self.program().to_string_lossy())
    }

    /// Options for a cluster whose routers run this release, with further arguments of `dev up`.
    #[must_use]
    pub fn options(self, arguments: &[&str]) -> Options {
        let program = self.program().to_string_lossy().into_owned();
        let environment = vec![("SIXFOLD_PGBOUNCER".to_owned(), program)];
        Options { environment, ..Options::with(arguments) }
    }
}
