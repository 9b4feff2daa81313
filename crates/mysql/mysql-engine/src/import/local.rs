//! A session on the copy's server, through the daemon's socket.

use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context as _, Result};
use mysql::compare::Sql;
use mysql::programs::{Programs, of_series};
use mywire::Rows;

use super::dialect::{self, Dialect};
use super::tables::Session;

pub(super) struct Local {
    client: mywire::Client<UnixStream>,
    series: String,
}

pub(super) fn connect_to_copy(dir: &Path) -> Result<Local> {
    let mut client =
        mysql::connect(dir).context("cannot reach the copy's server (run the import again)")?;
    let series = client.query("SELECT SUBSTRING_INDEX(VERSION(), '.', 2)")?;
    Ok(Local { series: series.value().unwrap_or_default().to_owned(), client })
}

impl Local {
    pub fn query(&mut self, sql: &str) -> Result<Rows> {
        Ok(self.client.query(sql)?)
    }

    /// Those of the server's series.
    pub fn programs(&self) -> Result<Programs> {
        of_series(&self.series)
    }

    /// Gives the session the settings for checksums.
    pub fn for_comparing(mut self) -> Result<Local> {
        self.query(mysql::compare::settings(self.dialect().flavor))?;
        Ok(self)
    }
}

impl Sql for Local {
    fn rows(&mut self, sql: &str) -> Result<Vec<Vec<String>>> {
        self.client.rows(sql)
    }
}

impl Session for Local {
    fn dialect(&self) -> &'static Dialect {
        dialect::of_version(&self.series)
    }
}
