//! The copy: the tables' definitions, then the rows of all tables as of one snapshot, then views and triggers. Accounts,
//! routines and events are rows of system tables, or come after the rows.

use std::cell::Cell;
use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use mysql::compare::{Chunk, Table, TableName, quoted};
use mysql::programs::Programs;

use super::gate::{self, Busy};
use super::local::connect_to_copy;
use super::remote::{Address, Remote, Running, Wait, patiently, timed_pipe};
use super::rows::{self, Load};
use super::tables::{self, NOT_INNODB, Session as _};
use super::{defaults, definitions, dialect, settings};

const ACCOUNT: &str = "sixfold_import";
/// How long the copy tries to lock all tables.
const LOCKED_WITHIN: Duration = Duration::from_secs(60);

/// A client that runs SQL on the instance, without logging it.
pub(super) struct Loader<'a> {
    client: Running,
    input: UnixStream,
    wait: Wait<'a>,
}

impl<'a> Loader<'a> {
    /// It has an account until [`drop_account`]. `wait` is also called after each line.
    pub fn start(programs: &Programs, dir: &Path, wait: Wait<'a>) -> Result<Loader<'a>> {
        let clients = &dialect::of_version(programs.series()).clients;
        let mut client = local_client(programs, clients.sql, dir)?;
        client
            .args(["--binary-mode", "--comments", "--max-allowed-packet=1G"])
            .args(clients.loading);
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

/// Returns the statements with which the copy follows the source from there.
pub(super) fn copy(
    address: &Address,
    programs: &Programs,
    dir: &Path,
    report: &dyn Fn(u64) -> Result<()>,
) -> Result<String> {
    let mut remote = Remote::connect(address, programs)?;
    check_time_zone(&mut remote, dir)?;
    let before = ddl_marks(&mut remote)?;
    let (bytes, mut follow, loading) = (Cell::new(0), String::new(), &remote.dialect().loading);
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
        (loading.before_tables)(&mut remote, dir, load)?;
        let filled = define_tables(&mut remote, load)?;
        follow = copy_rows((address, programs), &mut remote, &filled, load, &wait)?;
        Ok(())
    })?;
    (loading.after_rows)(&mut remote, programs, dir, &wait)?;
    // A new loader's account makes the server read all accounts, so that it knows the views' definers.
    load_with(&mut |load| {
        definitions::views(&mut remote, load)?;
        definitions::triggers(&mut remote, None, load)
    })?;
    ensure!(
        ddl_marks(&mut remote)? == before,
        "definitions or accounts were changed during the copy; import again without DDL"
    );
    drop_account(dir).map(|()| follow)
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

/// Copies all tables as of one snapshot, and returns the statements that follow from there. Those in `filled` have older rows.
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
    let mut reader = Remote::connect(address, programs)?;
    let gated = if reader.has_exact_snapshots() { &[][..] } else { &later };
    let mut system_locker = lock_all((address, programs), locker, (&first, gated), wait)?;
    system_locker.lock(&system, wait)?;
    let place = reader.snapshot()?;
    let follow = (reader.dialect().replication.follow)(address, &mut reader, &place)?;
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
    Ok(follow)
}

/// Has `locker` lock the first tables, and returns a session that has closed the gate to the others.
fn lock_all(
    source: (&Address, &Programs),
    locker: &mut Remote,
    (first, gated): (&[TableName], &[TableName]),
    wait: Wait<'_>,
) -> Result<Remote> {
    let begun = Instant::now();
    loop {
        locker.lock(first, wait)?;
        match gate::close(source, gated, wait) {
            Err(error) if error.is::<Busy>() && begun.elapsed() < LOCKED_WITHIN => {}
            outcome => return outcome,
        }
        // The transaction that is in the way may wait for one of these.
        locker.rows("UNLOCK TABLES")?;
        let failed = Instant::now();
        while failed.elapsed() < gate::RETRY_AFTER {
            wait()?;
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

fn fill(reader: &mut Remote, name: &TableName, load: Load<'_>) -> Result<()> {
    let table = Table::describe(reader, name)?;
    let table = table.with_context(|| format!("{} was dropped during the copy", quoted(name)))?;
    load(reader.dialect().loading.before_rows.as_bytes())?;
    rows::copy(reader, &table, &Chunk::default(), load)
        .with_context(|| format!("cannot copy {}", quoted(name)))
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
    let dialect = remote.dialect();
    remote.rows(&(dialect.source.ddl_marks)(&dialect.user_tables()))
}

/// A statement in the binary log names the zone `SYSTEM`, which here is this host's.
fn check_time_zone(remote: &mut Remote, dir: &Path) -> Result<()> {
    let times = "SELECT CONCAT(CONVERT_TZ('2026-01-09 23:00:00', '+00:00', 'SYSTEM'), \
        CONVERT_TZ('2026-07-14 03:00:00', '+00:00', 'SYSTEM'))";
    ensure!(
        remote.value("@@GLOBAL.binlog_format")? == "ROW"
            || connect_to_copy(dir)?.query(times)?.value() == Some(&remote.column(times)?.concat()),
        "the source's host has another time zone, and logs some changes as statements; set TZ to its zone for this command"
    );
    Ok(())
}

/// A client of the instance, with an account that is made for it.
pub(super) fn local_client(programs: &Programs, tool: &str, dir: &Path) -> Result<Command> {
    let (password, dialect) = (mysql::random_password()?, dialect::of_version(programs.series()));
    let create = (dialect.loading.define_account)(ACCOUNT, &password);
    let grant = format!("GRANT ALL ON *.* TO {ACCOUNT}@localhost WITH GRANT OPTION");
    connect_to_copy(dir)?.query(&format!("SET sql_log_bin = 0; {create}; {grant}"))?;
    let mut command = programs.tool(tool)?;
    command.arg("--no-defaults").args(dialect.clients.local);
    command.args(["--socket=run/mysqld.sock", "--user", ACCOUNT]);
    command.current_dir(dir).env("MYSQL_PWD", password);
    Ok(command)
}
