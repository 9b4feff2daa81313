//! What starting an instance's daemon takes.

use std::path::PathBuf;

use daemon::ComputeConfig;

/// The options of `sixfold compute` that only some engines have. An engine refuses by name those that it lacks.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct LaunchOptions {
    /// `--set`.
    pub parameters: Vec<(String, String)>,
    /// `--engine-version` or `--pg-version`.
    pub version: Option<String>,
    /// `--pg-bin`.
    pub programs: Option<PathBuf>,
    /// `--shim`.
    pub shim: Option<PathBuf>,
    /// `--ident`.
    pub ident: Option<PathBuf>,
    /// `--data-checksums`.
    pub data_checksums: Option<bool>,
    /// `--locale`.
    pub locale: Option<String>,
    /// `--encoding`.
    pub encoding: Option<String>,
    /// `--icu-locale`.
    pub icu_locale: Option<String>,
    /// `--cache-limit`.
    pub cache_limit: Option<u64>,
    /// `--write-forwarding`.
    pub write_forwarding: bool,
    /// `--prewarm off`.
    pub no_prewarm: bool,
    /// `--working-set-interval`.
    pub working_set_interval: Option<std::time::Duration>,
}

/// Runs a daemon until it is asked to stop.
type Run = Box<dyn FnOnce(&ComputeConfig) -> anyhow::Result<()>>;

/// A daemon that is ready to run.
#[non_exhaustive]
pub struct Launch {
    /// For [`ComputeConfig::pg_bin`].
    pub programs: PathBuf,
    /// The preload library.
    pub shim: PathBuf,
    /// Runs it until it is asked to stop.
    pub run: Run,
}

impl Launch {
    /// From its parts.
    pub fn new(
        programs: PathBuf,
        shim: PathBuf,
        run: impl FnOnce(&ComputeConfig) -> anyhow::Result<()> + 'static,
    ) -> Launch {
        Launch { programs, shim, run: Box::new(run) }
    }
}
