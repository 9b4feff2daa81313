//! Chooses a minor release of PostgreSQL from which a major upgrade can work.
//!
//! Since 15.20 and 17.12, tables have a column option that `pg_upgrade` of 17.11, 18.6 and earlier does not know.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::tools::{pg_bin, pg_bin_of};

thread_local! {
    static CHOSEN: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// While it lives, the clusters and stock servers that this thread starts run the chosen programs.
#[derive(Debug)]
#[must_use]
pub struct Minor(());

impl Drop for Minor {
    fn drop(&mut self) {
        CHOSEN.set(None);
    }
}

pub(crate) fn chosen() -> Option<PathBuf> {
    CHOSEN.with_borrow(Clone::clone)
}

/// Chooses the programs of a major version.
///
/// # Errors
/// When that is not installed.
pub fn of_major(major: u32) -> Result<Minor> {
    CHOSEN.set(Some(pg_bin_of(major)?));
    Ok(Minor(()))
}

fn server_contains(bin: &Path, text: &str) -> Result<bool> {
    let server = bin.join("postgres");
    let status = Command::new("grep").args(["--quiet", "-F", text]).arg(&server).status()?;
    ensure!(matches!(status.code(), Some(0 | 1)), "cannot read {}", server.display());
    Ok(status.success())
}

/// Whether the `pg_upgrade` of that major version fails on tables that the programs under test create.
///
/// # Errors
/// When either is not installed.
pub fn is_too_new_for(major: u32) -> Result<bool> {
    Ok(server_contains(&pg_bin(), "pg_attver")?
        && !server_contains(&pg_bin_of(major)?, "pg_attver")?)
}

/// Chooses programs whose databases can be upgraded to that major version: those under test, or else 15.18.
/// `None` says that the test is skipped.
///
/// # Errors
/// When a server cannot be read.
pub fn upgradable_to(major: u32) -> Result<Option<Minor>> {
    if !crate::installed::postgresql(major) {
        return Ok(None);
    }
    if is_too_new_for(major)? { old_minor() } else { Ok(Some(Minor(()))) }
}

/// Chooses 15.18, unless the tests are to run on another major version. `None` says that the test is skipped.
///
/// # Errors
/// When the server under test cannot be read.
pub fn old_minor() -> Result<Option<Minor>> {
    let found = std::env::var_os("SIXFOLD_PG15_18_BIN").map(PathBuf::from);
    let is_15 = server_contains(&pg_bin(), "(PostgreSQL) 15.")?;
    let Some(bin) = found.filter(|_| is_15) else {
        eprintln!("skipped: it needs PostgreSQL 15.18, from `make install-pg15.18`");
        return Ok(None);
    };
    CHOSEN.set(Some(bin));
    Ok(Some(Minor(())))
}
