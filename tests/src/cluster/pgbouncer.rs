//! The two releases of PgBouncer that pooled endpoints are tested with.

use std::path::PathBuf;

use super::{Options, target_dir};

/// Where `make install-test` puts 1.24, below `/opt/sixfold` or the target directory.
const UNPACKED_1_24: &str = "pgbouncer-1.24/usr/sbin/pgbouncer";

/// A release of PgBouncer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PgBouncer {
    /// Debian 12's, which is the system's own.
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
        if self == PgBouncer::V1_18 {
            return PathBuf::from("/usr/sbin/pgbouncer");
        }
        let given = std::env::var_os("SIXFOLD_PGBOUNCER_1_24").map(PathBuf::from);
        let own = Some(target_dir().join(UNPACKED_1_24)).filter(|path| path.exists());
        given.or(own).unwrap_or_else(|| PathBuf::from("/opt/sixfold").join(UNPACKED_1_24))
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
