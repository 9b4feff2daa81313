//! Imports a running MariaDB: a copy into an instance on a scratch volume, which then replicates from it.
//!
//! Reading order: `remote`, `checks`, `rows`, `dump`, here.

mod checks;
mod dump;
mod remote;
mod rows;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use engine::migration::{ImportSource, Inspection};
use mysql::programs::{Programs, of_series, preferred};
use mywire::{Rows, quote};
use registry::EngineVersion;
use remote::{Address, Remote};

/// A source that commits nothing for so long counts as idle.
const IDLE_FOR: Duration = Duration::from_millis(500);
const CONNECTED_WITHIN: Duration = Duration::from_secs(20);
const STOP_CLIENTS: &str = "stop its clients or SET GLOBAL read_only = 1 there, and cut over again";

pub(crate) struct Source {
    address: Address,
    programs: Programs,
}

impl Source {
    pub fn new(url: &str) -> Result<Source> {
        Ok(Source { address: Address::parse(url)?, programs: preferred()? })
    }

    fn connect(&self) -> Result<Remote> {
        Remote::connect(&self.address, &self.programs)
    }
}

impl ImportSource for Source {
    fn inspect(&self, replaced: Option<&EngineVersion>) -> Result<Inspection> {
        checks::inspect(&mut self.connect()?, replaced)
    }

    fn configure(&self, command: &mut Command) -> Result<()> {
        command.arg("--set=max_allowed_packet=1G");
        command.env("SIXFOLD_MYSQL_PASSWORD", mysql::random_password()?);
        command.env_remove("SIXFOLD_MYSQL_DATABASE").env_remove("MYSQL_PWD");
        command.arg(format!(
            "--set=lower_case_table_names={}",
            self.connect()?.value("@@lower_case_table_names > 0")?
        ));
        Ok(())
    }

    fn is_running(&self, dir: &Path) -> bool {
        mysql::connect(dir).is_ok()
    }

    fn is_copied(&self, dir: &Path) -> Result<bool> {
        let status = mysql::connect(dir)?.query("SHOW SLAVE STATUS")?;
        let Some((host, port)) = status.get("Master_Host").zip(status.get("Master_Port")) else {
            return Ok(false);
        };
        ensure!(
            host == self.address.tcp_host() && port == self.address.port.to_string(),
            "the unfinished import is from {host}, port {port}; give that, or delete it with --cancel"
        );
        Ok(true)
    }

    fn copy(
        &self,
        dir: &Path,
        version: &EngineVersion,
        report: &dyn Fn(u64) -> Result<()>,
    ) -> Result<()> {
        let position = dump::copy(&self.address, &of_series(&version.version)?, dir, report)?;
        let master = self.address.as_master(self.connect()?.value("@@have_ssl")? == "YES");
        let follow = format!(
            "SET GLOBAL gtid_slave_pos = {}; CHANGE MASTER TO {master}; START SLAVE",
            quote(&position)
        );
        mysql::connect(dir)?.query(&follow).map(drop).context("cannot start replication")
    }

    fn progress(&self, dir: &Path) -> Result<String> {
        let status = replication(dir)?;
        Ok(
            match (
                status.get("Seconds_Behind_Master"),
                status.get("Last_IO_Error").unwrap_or_default(),
            ) {
                (Some("0"), _) => "caught up; finish with --cutover".to_owned(),
                (Some(seconds), _) => format!("{seconds} s behind"),
                (None, "") => "connecting".to_owned(),
                (None, error) => format!("not connected: {error}"),
            },
        )
    }

    fn settle(&self, dir: &Path, wait: &dyn Fn() -> Result<()>) -> Result<String> {
        let (mut remote, mut local, begun) =
            (self.connect()?, mysql::connect(dir)?, Instant::now());
        let position = remote.value("@@gtid_binlog_pos")?;
        let reached = format!("SELECT MASTER_GTID_WAIT({}, 0)", quote(&position));
        while local.query(&reached)?.value() != Some("0") || begun.elapsed() < IDLE_FOR {
            check_idle(&mut remote, &position)?;
            let status = replication(dir)?;
            let is_connected =
                status.get("Slave_IO_Running") == Some("Yes") || begun.elapsed() < CONNECTED_WITHIN;
            ensure!(
                is_connected,
                "the copy is not connected: {}",
                status.get("Last_IO_Error").unwrap_or_default()
            );
            wait()?;
        }
        // Replication disables the events that it creates.
        for event in remote.rows("SELECT status, db, name FROM mysql.event")? {
            let [status, database, name] =
                &event.iter().map(|value| quote(value)).collect::<Vec<_>>()[..]
            else {
                continue;
            };
            local.query(&format!(
                "SET sql_log_bin = 0; UPDATE mysql.event SET status = {status}, created = created WHERE db = {database} AND name = {name}"
            ))?;
        }
        check_idle(&mut remote, &position).map(|()| position)
    }

    fn check_still_at(&self, position: &str) -> Result<()> {
        check_idle(&mut self.connect()?, position)
    }
}

fn check_idle(remote: &mut Remote, position: &str) -> Result<()> {
    let open = remote.value("COUNT(*) FROM information_schema.innodb_trx WHERE trx_rows_modified > 0 AND trx_mysql_thread_id > 0")?;
    ensure!(
        open == "0" && remote.value("@@gtid_binlog_pos")? == position,
        "the source is still being written to; {STOP_CLIENTS}"
    );
    ensure!(
        remote.rows("XA RECOVER FORMAT = 'SQL'")?.is_empty(),
        "the source has prepared XA transactions; finish those of XA RECOVER"
    );
    Ok(())
}

/// Fails if it has stopped.
fn replication(dir: &Path) -> Result<Rows> {
    let status = mysql::connect(dir)?.query("SHOW SLAVE STATUS")?;
    for (thread, error) in
        [("Slave_SQL_Running", "Last_SQL_Error"), ("Slave_IO_Running", "Last_IO_Error")]
    {
        ensure!(
            status.get(thread).is_some_and(|running| running != "No"),
            "replication from the source has stopped: {}; delete the import with --cancel, and begin again",
            status.get(error).unwrap_or_default()
        );
    }
    Ok(status)
}
