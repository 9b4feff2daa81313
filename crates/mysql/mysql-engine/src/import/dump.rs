//! The copy. `mariadb-dump` brings the definitions and the database `mysql`, with its accounts and routines.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use mysql::compare::TableName;
use mysql::programs::Programs;
use mywire::identifier;

use super::checks::{self, USER_TABLES};
use super::remote::{Address, Remote, Running};
use super::rows::{self, Load};
use super::{connect_to_copy, defaults};

/// The dumps before the rows, and the one after them.
const SYSTEM: &str = "--ignore-table=mysql.innodb_table_stats --ignore-table=mysql.innodb_index_stats \
                      --ignore-table=mysql.gtid_slave_pos --ignore-table=mysql.event --skip-add-locks --databases mysql";
const SCHEMA: &str = "--all-databases --ignore-database=mysql --no-data --skip-triggers --events";
const TRIGGERS: &str =
    "--all-databases --ignore-database=mysql --no-data --no-create-info --no-create-db";
const ACCOUNT: &str = "sixfold_import";

/// A client that runs SQL on the instance, without logging it.
pub(super) struct Loader(Running);

impl Loader {
    /// It has an account until [`drop_account`].
    pub fn start(programs: &Programs, dir: &Path) -> Result<Loader> {
        let mut client = local_client(programs, "mariadb", dir)?;
        client.args([
            "--binary-mode",
            "--comments",
            "--max-allowed-packet=1G",
            "--skip-print-query-on-error",
        ]);
        client.arg("--init-command=SET sql_log_bin = 0, innodb_strict_mode = 0");
        let mut running = Running::start(client)?;
        let mut results = running.0.stdout.take().context("no pipe")?;
        std::thread::spawn(move || std::io::copy(&mut results, &mut std::io::sink()));
        Ok(Loader(running))
    }

    pub fn load(&mut self, line: &[u8]) -> Result<()> {
        let written =
            self.0.0.stdin.as_mut().context("no pipe")?.write_all(&[line, b"\n"].concat());
        written.or_else(|error| self.finish().and(Err(error.into())))
    }

    pub fn finish(&mut self) -> Result<()> {
        self.0.finish().context("cannot load the copy")
    }
}

pub(super) fn drop_account(dir: &Path) -> Result<()> {
    let drop =
        format!("SET sql_log_bin = 0; FLUSH PRIVILEGES; DROP USER IF EXISTS {ACCOUNT}@localhost");
    connect_to_copy(dir)?.query(&drop)?;
    Ok(())
}

/// Returns the source's GTID position at the snapshot.
pub(super) fn copy(
    address: &Address,
    programs: &Programs,
    dir: &Path,
    report: &dyn Fn(u64) -> Result<()>,
) -> Result<String> {
    let mut remote = Remote::connect(address, programs)?;
    check_time_zone(&mut remote, dir)?;
    let before = definitions(&mut remote)?;
    let (mut loader, mut bytes) = (Loader::start(programs, dir)?, 0);
    let load: Load<'_> = &mut |line| {
        bytes += line.len() as u64;
        loader.load(line).and_then(|()| report(bytes))
    };
    let from = (address, programs);
    dump(from, SYSTEM.split(' '), load)?;
    dump(from, SCHEMA.split(' '), load)?;
    defaults::restore(&mut remote, None, load)?;
    let position = rows::copy_all(&mut remote, Remote::connect(address, programs)?, load)?;
    dump(from, TRIGGERS.split(' '), load)?;
    ensure!(
        definitions(&mut remote)? == before,
        "definitions or accounts were changed during the copy; import again without DDL"
    );
    loader.finish()?;
    if checks::series(&remote.value("VERSION()")?) != checks::series(programs.series()) {
        let mut upgrade = local_client(programs, "mariadb-upgrade", dir)?;
        let output =
            upgrade.args(["--force", "--upgrade-system-tables"]).stdin(Stdio::null()).output()?;
        ensure!(
            output.status.success(),
            "mariadb-upgrade failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    drop_account(dir).map(|()| position)
}

/// Creates one table again. `fill` loads its rows, before it has its triggers.
pub(super) fn table(
    from: (&Address, &Programs),
    source: &mut Remote,
    full_name @ (database, table): &TableName,
    load: Load<'_>,
    fill: impl FnOnce(&mut Remote, Load<'_>) -> Result<()>,
) -> Result<()> {
    let name = identifier(database);
    let create = source.rows(&format!("SHOW CREATE DATABASE IF NOT EXISTS {name}"))?.concat().pop();
    load(
        format!("SET NAMES utf8mb4; {}; USE {name};", create.context("no such database")?)
            .as_bytes(),
    )?;
    dump(from, ["--no-data", "--skip-triggers", "--", database, table], load)?;
    defaults::restore(source, Some(full_name), load)?;
    fill(source, load)?;
    dump(from, ["--no-data", "--no-create-info", "--", database, table], load)
}

/// Something that DDL on the source changes. Its counters for tables would include temporary ones.
fn definitions(remote: &mut Remote) -> Result<Vec<Vec<String>>> {
    remote.rows(&format!(
        "SELECT SUM(CRC32(CONCAT_WS(' ', table_schema, table_name, create_time))) {USER_TABLES}; \
         CHECKSUM TABLE mysql.global_priv, mysql.db; SHOW GLOBAL STATUS WHERE Variable_name RLIKE \
         '^Com_(create|alter|drop|rename|grant|revoke)' AND Variable_name NOT RLIKE 'table|index|sequence'"
    ))
}

/// A statement in the binary log names the zone `SYSTEM`, which here is this host's.
fn check_time_zone(remote: &mut Remote, dir: &Path) -> Result<()> {
    let times = "SET STATEMENT time_zone = 'SYSTEM' FOR SELECT CONCAT(FROM_UNIXTIME(1768000000), FROM_UNIXTIME(1784000000))";
    ensure!(
        remote.value("@@GLOBAL.binlog_format")? == "ROW"
            || connect_to_copy(dir)?.query(times)?.value() == Some(&remote.column(times)?.concat()),
        "the source's host has another time zone, and logs some changes as statements; set TZ to its zone for this command"
    );
    Ok(())
}

/// A client of the instance, with an account that is made for it.
fn local_client(programs: &Programs, tool: &str, dir: &Path) -> Result<Command> {
    let password = mysql::random_password()?;
    let create = mysql::define_account(ACCOUNT, "localhost", &mywire::password_hash(&password));
    let grant = format!("GRANT ALL ON *.* TO {ACCOUNT}@localhost WITH GRANT OPTION");
    connect_to_copy(dir)?.query(&format!("SET sql_log_bin = 0; {create}; {grant}"))?;
    let mut command = programs.tool(tool)?;
    command.args(["--no-defaults", "--skip-ssl", "--socket=run/mysqld.sock", "--user", ACCOUNT]);
    command.current_dir(dir).env("MYSQL_PWD", password);
    Ok(command)
}

fn dump<'a>(
    (address, programs): (&Address, &Programs),
    options: impl IntoIterator<Item = &'a str>,
    load: Load<'_>,
) -> Result<()> {
    let mut command = address.client(programs, "mariadb-dump")?;
    command.args(["--single-transaction", "--hex-blob", "--max-allowed-packet=1G"]).args(options);
    let mut dump = Running::start(command)?;
    for line in BufReader::new(dump.0.stdout.take().context("no pipe")?).split(b'\n') {
        load(&adapted(line?))?;
    }
    dump.finish().context("cannot dump the source")
}

/// Takes compression out of a table's options, and has the server ignore `DATA DIRECTORY`.
fn adapted(line: Vec<u8>) -> Vec<u8> {
    if line.starts_with(b"/*!40101 SET @OLD_SQL_MODE") {
        return String::from_utf8_lossy(&line)
            .replace("SQL_MODE='", "SQL_MODE='NO_DIR_IN_CREATE,")
            .into();
    }
    if !line.starts_with(b") ENGINE=") {
        return line;
    }
    // Both precede any quoted text.
    let (options, rest) =
        line.split_at(line.iter().take_while(|byte| !b"';".contains(byte)).count());
    let is_kept = |option: &&[u8]| {
        *option != b"ROW_FORMAT=COMPRESSED" && !option.starts_with(b"KEY_BLOCK_SIZE=")
    };
    [&options.split(|byte| *byte == b' ').filter(is_kept).collect::<Vec<_>>().join(&b' '), rest]
        .concat()
}

#[cfg(test)]
mod tests {
    #[test]
    fn compression_is_removed_from_options_but_not_from_comments() {
        let line =
            b") ENGINE=InnoDB ROW_FORMAT=COMPRESSED KEY_BLOCK_SIZE=8 COMMENT='a KEY_BLOCK_SIZE=8';";
        assert_eq!(super::adapted(line.to_vec()), b") ENGINE=InnoDB COMMENT='a KEY_BLOCK_SIZE=8';");
    }
}
