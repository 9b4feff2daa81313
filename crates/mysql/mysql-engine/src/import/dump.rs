//! The copy: the tables' definitions, then the rows of all tables as of one snapshot, then views and triggers. Accounts,
//! routines and events are rows of system tables.

use std::cell::Cell;
use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use mysql::compare::{Chunk, Table, TableName, quoted};
use mysql::programs::Programs;
use mywire::quote;

use super::remote::{Address, Remote, Running, Wait, patiently, timed_pipe};
use super::rows::{self, BEFORE_LOADING, Load};
use super::tables::{self, NOT_INNODB};
use super::{checks, connect_to_copy, defaults, definitions, settings};

const ACCOUNT: &str = "sixfold_import";

/// A client that runs SQL on the instance, without logging it.
pub(super) struct Loader<'a> {
    client: Running,
    input: UnixStream,
    wait: Wait<'a>,
}

impl<'a> Loader<'a> {
    /// It has an account until [`drop_account`]. `wait` is also called after each line.
    pub fn start(programs: &Programs, dir: &Path, wait: Wait<'a>) -> Result<Loader<'a>> {
        let mut client = local_client(programs, "mariadb", dir)?;
        client.args([
            "--binary-mode",
            "--comments",
            "--max-allowed-packet=1G",
            "--skip-print-query-on-error",
        ]);
        client.arg("--init-command=SET sql_log_bin = 0, innodb_strict_mode = 0");
        let (input, theirs) = timed_pipe()?;
        Ok(Loader { client: Running::start(client, theirs, Stdio::null())?, input, wait })
    }

    pub fn load(&mut self, line: &[u8]) -> Result<()> {
        let line = [line, b"\n"].concat();
        let mut rest = &line[..];
        while !rest.is_empty() {
            match patiently(self.wait, || self.input.write(rest))? {
                Ok(written) => rest = &rest[written..],
                Err(error) => return self.finish().and(Err(error.into())),
            }
            (self.wait)()?;
        }
        Ok(())
    }

    /// Waits until the server has run everything.
    pub fn finish(&mut self) -> Result<()> {
        // The read ends when the client exits. If either call fails, it has exited already.
        self.input.shutdown(Shutdown::Write).ok();
        patiently(self.wait, || self.input.read(&mut [0]))?.ok();
        self.client.finish().context("cannot load the copy")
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
    let before = ddl_marks(&mut remote)?;
    let (bytes, mut position) = (Cell::new(0), String::new());
    let wait = || report(bytes.get());
    let load_with = |work: &mut dyn FnMut(Load<'_>) -> Result<()>| {
        let mut loader = Loader::start(programs, dir, &wait)?;
        work(&mut |line| {
            bytes.set(bytes.get() + line.len() as u64);
            loader.load(line)
        })?;
        loader.finish()
    };
    load_with(&mut |load| {
        let filled = define_tables(&mut remote, load)?;
        position = copy_rows((address, programs), &mut remote, &filled, load, &wait)?;
        Ok(())
    })?;
    if checks::series(&remote.value("VERSION()")?) != checks::series(programs.series()) {
        upgrade(programs, dir)?;
    }
    // A new loader's account makes the server read all accounts, so that it knows the views' definers.
    load_with(&mut |load| {
        definitions::views(&mut remote, load)?;
        definitions::triggers(&mut remote, None, load)
    })?;
    ensure!(
        ddl_marks(&mut remote)? == before,
        "definitions or accounts were changed during the copy; import again without DDL"
    );
    drop_account(dir).map(|()| position)
}

/// Creates the users' tables. Returns those of stopwords, which get rows first because a new full-text index reads them.
fn define_tables(source: &mut Remote, load: Load<'_>) -> Result<Vec<TableName>> {
    definitions::databases(source, load)?;
    let of_stopwords = settings::stopword_tables(source)?;
    let (filled, others): (Vec<_>, Vec<_>) = tables::names(source, "table_type <> 'SEQUENCE'")?
        .into_iter()
        .partition(|name| of_stopwords.contains(name));
    // A column's default may name a sequence.
    for name in tables::names(source, "table_type = 'SEQUENCE'")? {
        definitions::table(source, &name, load)?;
    }
    for name in &filled {
        definitions::table(source, name, load)?;
        fill(source, name, load)?;
    }
    others.iter().try_for_each(|name| definitions::table(source, name, load))?;
    defaults::restore(source, None, load).map(|()| filled)
}

/// Copies all tables as of one snapshot, and returns its GTID position. Those in `filled` have older rows.
///
/// A snapshot covers only InnoDB, so other tables are locked until they are copied. The system tables have a lock of their
/// own, which ends first, because scheduled events wait for it. They are read into memory, so that this lock does not
/// depend on the copy's server, where each of their DDL statements waits for storage several times.
fn copy_rows(
    (address, programs): (&Address, &Programs),
    locker: &mut Remote,
    filled: &[TableName],
    load: Load<'_>,
    wait: Wait<'_>,
) -> Result<String> {
    let (system, first, later) = (
        tables::system_names(locker)?,
        tables::names(locker, NOT_INNODB)?,
        tables::names(locker, "engine = 'InnoDB'")?,
    );
    let (mut reader, mut system_locker) =
        (Remote::connect(address, programs)?, Remote::connect(address, programs)?);
    locker.lock(&first, wait)?;
    system_locker.lock(&system, wait)?;
    let place = reader.snapshot()?;
    let position =
        reader.value(&format!("BINLOG_GTID_POS({}, {})", quote(&place.file), place.offset))?;
    let mut lines = Vec::new();
    let keep = &mut |line: &[u8]| {
        lines.push(line.to_vec());
        wait()
    };
    for name in &system {
        definitions::table(&mut reader, name, keep)?;
        fill(&mut reader, name, keep)?;
    }
    system_locker.rows("UNLOCK TABLES")?;
    lines.into_iter().try_for_each(|line| load(&line))?;
    for names in [first, later] {
        for name in names {
            if filled.contains(&name) {
                load(format!("DELETE FROM {};", quoted(&name)).as_bytes())?;
            }
            fill(&mut reader, &name, load)?;
        }
        locker.rows("UNLOCK TABLES")?;
    }
    Ok(position)
}

fn fill(reader: &mut Remote, name: &TableName, load: Load<'_>) -> Result<()> {
    let table = Table::describe(reader, name)?;
    let table = table.with_context(|| format!("{} was dropped during the copy", quoted(name)))?;
    load(BEFORE_LOADING.as_bytes())?;
    rows::copy(reader, &table, &Chunk::default(), load)
}

/// Gives the system tables of an earlier series the copy's definitions.
fn upgrade(programs: &Programs, dir: &Path) -> Result<()> {
    let mut upgrade = local_client(programs, "mariadb-upgrade", dir)?;
    let output =
        upgrade.args(["--force", "--upgrade-system-tables"]).stdin(Stdio::null()).output()?;
    ensure!(
        output.status.success(),
        "mariadb-upgrade failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

/// Creates one table again, with the rows of the source's snapshot and then its triggers.
pub(super) fn table(source: &mut Remote, name: &TableName, load: Load<'_>) -> Result<()> {
    definitions::database(source, &name.0, load)?;
    definitions::table(source, name, load)?;
    defaults::restore(source, Some(name), load)?;
    fill(source, name, load)?;
    definitions::triggers(source, Some(name), load)
}

/// Something that DDL on the source changes. Its counters for tables would include temporary ones.
fn ddl_marks(remote: &mut Remote) -> Result<Vec<Vec<String>>> {
    remote.rows(&format!(
        "SELECT SUM(CRC32(CONCAT_WS(' ', table_schema, table_name, create_time))) {}; \
         CHECKSUM TABLE mysql.global_priv, mysql.db; SHOW GLOBAL STATUS WHERE Variable_name RLIKE \
         '^Com_(create|alter|drop|rename|grant|revoke)' AND Variable_name NOT RLIKE 'table|index|sequence'",
        tables::from_user_tables()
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
