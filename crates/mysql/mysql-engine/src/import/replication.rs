//! The copy's replication from the source: how far it is, and holding it at a place of the source's binary log.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use mysql::compare::Sql as _;
use mywire::Rows;

use super::dialect::Dialect;
use super::dictionary;
use super::local::connect_to_copy;
use super::remote::{Address, Place, Remote};
use super::tables::Session as _;

const CONNECTED_WITHIN: Duration = Duration::from_secs(20);
/// The log ends an XA transaction that was prepared before the copy's snapshot, which has none of its rows.
const UNKNOWN_XA: &str = "1397";
/// That, or a row is missing, is there already, or breaks a foreign key. Each shows that the copy may differ.
const ROW_ERRORS: [&str; 5] = [UNKNOWN_XA, "1032", "1062", "1451", "1452"];

/// Marks an error that another try would repeat.
#[derive(Debug)]
pub(super) struct Lasting(pub String);

impl std::fmt::Display for Lasting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum XaEnd {
    Commit,
    Rollback,
}

pub(super) struct Status {
    row: Rows,
    dialect: &'static Dialect,
    /// The message of a failed replay, if the row does not have it.
    failure: Option<String>,
}

impl Status {
    /// All columns are empty if the copy has no source.
    pub fn read(dir: &Path) -> Result<Status> {
        let mut local = connect_to_copy(dir)?;
        let dialect = local.dialect();
        let mut status =
            Status { row: local.query(dialect.replication.status)?, dialect, failure: None };
        if let Some(query) =
            dialect.replication.failure.filter(|_| status.get("Last_SQL_Errno") != "0")
        {
            status.failure = local.rows(query)?.concat().pop();
        }
        Ok(status)
    }

    /// Fails if it has stopped for good.
    pub fn of(dir: &Path) -> Result<Status> {
        let status = Status::read(dir)?;
        if matches!(status.get("Slave_IO_Running"), "No" | "") {
            return Err(status.failure("Last_IO_Error"));
        }
        if status.get("Last_SQL_Errno") != "0"
            && status.row_error().is_none()
            && !status.has_access_error()
        {
            return Err(status.failure("Last_SQL_Error"));
        }
        Ok(status)
    }

    /// The same for an import that repairs nothing.
    pub fn without_difference(self) -> Result<Status> {
        if self.row_error().is_some() && !self.is_at_unknown_rollback() {
            return Err(self.failure("Last_SQL_Error"));
        }
        Ok(self)
    }

    fn failure(&self, column: &str) -> anyhow::Error {
        let advice = if self.row_error().is_some() {
            "the copy differs, which an import without --no-compare repairs"
        } else {
            "delete the import with --cancel, and begin again"
        };
        anyhow!(Lasting(format!(
            "replication from the source has stopped: {}; {advice}",
            self.get(column)
        )))
    }

    /// By MariaDB's name for it. Empty for NULL.
    pub fn get(&self, column: &str) -> &str {
        let failure = self.failure.as_deref().filter(|_| column == "Last_SQL_Error");
        failure
            .or_else(|| self.row.get(&(self.dialect.replication.column)(column)))
            .unwrap_or_default()
    }

    /// The message, if it has stopped at a row that does not fit.
    pub fn row_error(&self) -> Option<&str> {
        ROW_ERRORS.contains(&self.get("Last_SQL_Errno")).then(|| self.get("Last_SQL_Error"))
    }

    fn has_access_error(&self) -> bool {
        self.dialect.replication.access_errors.contains(&self.get("Last_SQL_Errno"))
    }

    /// Whether it has stopped at a statement whose definer may lack an account or a grant in the copy.
    pub fn may_lack_accounts(&self) -> bool {
        self.has_access_error() && !self.is_replaying()
    }

    /// The copy lacks only rows that the source has discarded.
    fn is_at_unknown_rollback(&self) -> bool {
        self.get("Last_SQL_Errno") == UNKNOWN_XA
            && self.get("Last_SQL_Error").contains("'XA ROLLBACK ")
    }

    /// How the transaction ends, if it has stopped at the end of an XA transaction that the copy does not have.
    pub fn unknown_xa(&self) -> Option<XaEnd> {
        let end = if self.is_at_unknown_rollback() { XaEnd::Rollback } else { XaEnd::Commit };
        (self.get("Last_SQL_Errno") == UNKNOWN_XA && !self.is_replaying()).then_some(end)
    }

    /// Fails if it has no connection after a wait that began then.
    pub fn check_connected(&self, begun: Instant) -> Result<()> {
        let is_connected =
            self.get("Slave_IO_Running") == "Yes" || begun.elapsed() < CONNECTED_WITHIN;
        ensure!(is_connected, "the copy is not connected: {}", self.get("Last_IO_Error"));
        Ok(())
    }

    pub fn is_replaying(&self) -> bool {
        self.get("Slave_SQL_Running") == "Yes"
    }

    pub fn applied(&self) -> Place {
        let offset = self.get("Exec_Master_Log_Pos").parse().unwrap_or_default();
        Place { file: self.get("Relay_Master_Log_File").to_owned(), offset }
    }
}

/// The log goes on arriving.
pub(super) fn pause(dir: &Path) -> Result<()> {
    let mut local = connect_to_copy(dir)?;
    local.rows(local.dialect().replication.pause).map(drop).context("cannot pause replication")
}

/// How a row that does not fit is treated.
#[derive(Clone, Copy)]
pub(super) enum Rigor {
    Stop,
    Skip,
}

/// Goes on for good, or up to a place.
pub(super) fn resume(dir: &Path, rigor: Rigor, until: Option<&Place>) -> Result<()> {
    let mode = if matches!(rigor, Rigor::Stop) { "STRICT" } else { "IDEMPOTENT" };
    let mut local = connect_to_copy(dir)?;
    local
        .rows(&(local.dialect().replication.resume)(mode, until))
        .map(drop)
        .context("cannot resume replication")
}

/// The same, after the transaction at which it has stopped.
pub(super) fn resume_after_failed(dir: &Path, rigor: Rigor, until: Option<&Place>) -> Result<()> {
    let mut local = connect_to_copy(dir)?;
    local.rows(local.dialect().replication.skip)?;
    resume(dir, rigor, until)
}

/// Gives the copy the source's present accounts, so that replay can try again. Fails for good if it had them.
pub(super) fn update_accounts(status: &Status, address: &Address, dir: &Path) -> Result<()> {
    let programs = connect_to_copy(dir)?.programs()?;
    let source = &mut Remote::connect(address, &programs)?;
    if dictionary::synchronize_tables(source, (&programs, dir, &|| Ok(())))? {
        return Ok(());
    }
    Err(status.failure("Last_SQL_Error"))
}

/// Goes on if it has stopped for an account, or at the rollback of an XA transaction that the copy does not have. The
/// caller has the turn.
pub(super) fn pass_harmless_stop(address: &Address, dir: &Path) -> Result<()> {
    let status = Status::of(dir)?;
    if status.unknown_xa() == Some(XaEnd::Rollback) {
        resume_after_failed(dir, Rigor::Stop, None)?;
    } else if status.may_lack_accounts() {
        update_accounts(&status, address, dir)?;
        resume(dir, Rigor::Stop, None)?;
    }
    Ok(())
}

/// Undoes what a comparison has left, also one that was killed. It does not go past an error.
pub(super) fn keep_going(dir: &Path) -> Result<()> {
    let status = Status::of(dir)?;
    if status.row_error().is_none()
        && !status.has_access_error()
        && (!status.is_replaying() || status.get("Until_Condition") != "None")
    {
        pause(dir).and_then(|()| resume(dir, Rigor::Stop, None))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_server_is_named_as_the_cause() -> Result<()> {
        let error = Status::of(tempfile::tempdir()?.path()).err().context("no error")?;
        assert!(error.to_string().contains("the copy's server"), "{error:#}");
        Ok(())
    }
}
