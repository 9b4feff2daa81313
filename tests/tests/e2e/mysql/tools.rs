//! Stock servers and MariaDB's client programs.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use tests::cluster::free_port_pair;
use tests::tools::mariadbd;

use super::harness::{Session, connect, has};

/// `mariadbd` of a series; `None` if it is not installed.
pub fn server(series: &str) -> Option<PathBuf> {
    let given = std::env::var(format!("SIXFOLD_MARIADBD_{}", series.replace('.', "_")));
    let path = given.unwrap_or_else(|_| match series {
        "10.11" => mariadbd().display().to_string(),
        _ => format!("/opt/sixfold/mariadb-{series}/usr/sbin/mariadbd"),
    });
    has(&path).then(|| path.into())
}

/// A program of MySQL's installation of a series.
#[cfg(feature = "suites")]
pub fn mysql_program(series: &str, name: &str) -> Result<PathBuf> {
    let server =
        PathBuf::from(std::env::var(format!("SIXFOLD_MYSQLD_{}", series.replace('.', "_")))?);
    Ok(if name == "mysqld" { server } else { server.with_file_name("../bin").join(name) })
}

pub fn output(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    let [out, error] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(output.status.success(), "{command:?}: {out}\n{error}");
    Ok(output.stdout)
}

/// A client program that logs in as root.
pub fn client(program: &str, port: u16) -> Command {
    let mut command = Command::new(program);
    command.args(["--no-defaults", "-h127.0.0.1", "-uroot", &format!("-P{port}")]);
    command
}

/// Pipes a dump of one server into another.
pub fn copy(from: u16, to: u16, options: &[&str]) -> Result<()> {
    let mut dump = client("mariadb-dump", from).args(options).stdout(Stdio::piped()).spawn()?;
    let loaded = output(client("mariadb", to).stdin(dump.stdout.take().context("piped")?));
    let status = dump.wait()?;
    loaded.and(status.success().then_some(()).context("the dump failed"))
}

/// The checksum of every table of the users', then their events and prepared transactions.
pub fn contents(session: &mut Session) -> Result<Vec<Vec<Option<String>>>> {
    let names = session.query(
        "SELECT CONCAT('`', table_schema, '`.`', REPLACE(table_name, '`', '``'), '`') FROM information_schema.tables \
         WHERE table_type <> 'VIEW' AND table_schema NOT RLIKE '^mysql$|^sys$|_schema$'",
    )?;
    let names: Vec<_> = names.rows.into_iter().flatten().flatten().collect();
    let mut rows = session.query(&format!("CHECKSUM TABLE {}", names.join(", ")))?.rows;
    rows.extend(session.query("SELECT db, name, status FROM mysql.event")?.rows);
    rows.extend(session.query("XA RECOVER")?.rows);
    rows.sort();
    Ok(rows)
}

/// A stock server with a binary log, which is killed when this is dropped.
pub struct Stock {
    child: Child,
    pub port: u16,
}

impl Stock {
    /// A new 10.11.
    pub fn create(data: &Path) -> Result<Stock> {
        Stock::create_with(&mariadbd(), data)
    }

    pub fn create_with(server: &Path, data: &Path) -> Result<Stock> {
        let base = server.ancestors().nth(2).context("a prefix")?;
        let options = [
            "--no-defaults",
            "--skip-test-db",
            "--auth-root-authentication-method=normal",
            "--debug-no-sync",
        ];
        output(
            Command::new(base.join("bin/mariadb-install-db"))
                .args(options)
                .arg(format!("--basedir={}", base.display()))
                .arg(format!("--tmpdir={}", data.display()))
                .arg(format!("--datadir={}", data.display())),
        )?;
        Stock::start(server, data)
    }

    pub fn start(server: &Path, data: &Path) -> Result<Stock> {
        let port = free_port_pair()?;
        let child = Command::new(server)
            .args([
                "--no-defaults",
                "--user=root",
                "--bind-address=127.0.0.1",
                "--socket=s",
                "--skip-ssl",
            ])
            .args(["--log-bin=bin", "--character-set-server=utf8mb4", "--log-warnings=0"])
            .args([format!("--port={port}"), format!("--server-id={port}")])
            .arg("--basedir")
            .arg(server.ancestors().nth(2).context("a prefix")?)
            // A server that starts deletes all temporary tables there, which crashes the one that has just made one.
            .arg(format!("--tmpdir={}", data.display()))
            .arg("--datadir")
            .arg(data)
            .spawn()?;
        let stock = Stock { child, port };
        connect(port).map(|_| stock)
    }
}

impl Drop for Stock {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}
