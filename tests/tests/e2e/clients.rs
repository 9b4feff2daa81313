//! What clients and other local users get from a new cluster: a direct socket, TLS, and no access to its files.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use tests::cluster::{PATIENCE, connect_to};
use tests::hard::value;
use tests::{Cluster, Options};

const MARKER: &str = "marker-of-a-private-row";
const SSL: &str = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";
const NOBODY: u32 = 65_534;

#[test]
fn sessions_bypass_the_router_and_files_are_private() -> Result<()> {
    let mut cluster = Cluster::up(Options::default())?;
    let insert = format!("create table secret as select '{MARKER}'::text as word");
    cluster.connect()?.batch_execute(&insert)?;
    ensure!(psql(cluster.writer_port(), "sslmode=require", SSL)? == "t");
    handoff(&cluster)?;

    private(&cluster.data_dir())?;
    // As the last release left them.
    cluster.down()?;
    for path in tree(&cluster.data_dir()).iter().filter(|path| is_released(path)) {
        let open = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(path, fs::Permissions::from_mode(open))?;
    }
    let readable = readable_by_nobody(&cluster.data_dir())?;
    ensure!(readable.is_none_or(|files| files.contains("/nodes/")), "the check finds nothing");
    cluster.resume()?;
    private(&cluster.data_dir())?;
    ensure!(value::<String>(&mut cluster.connect()?, "select word from secret")? == MARKER);
    Ok(())
}

fn psql(port: u16, options: &str, sql: &str) -> Result<String> {
    let to = format!("host=127.0.0.1 port={port} user=postgres dbname=postgres {options}");
    let output =
        Command::new(tests::tools::pg_bin().join("psql")).args(["-XAtc", sql, &to]).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

fn handoff(cluster: &Cluster) -> Result<()> {
    // Errors and results larger than the server's buffer change what the router is told.
    let mut session = connect_to(cluster.writer_port())?;
    cluster.kill("router", "STOP")?;
    let outcome = session.batch_execute("select 1 / 0").is_err();
    let large = value::<String>(&mut session, "select repeat('x', 3000000)");
    cluster.kill("router", "CONT")?;
    ensure!(outcome && large?.len() == 3_000_000);
    cluster.kill("router", "KILL")?;
    ensure!(value::<i32>(&mut session, "select 1")? == 1, "a session outlives its router");
    cluster.start("router")?;
    drop(cluster.connect_when_ready()?);

    // A router that stops ends its sessions, with an error after the last whole message.
    let mut raw = TcpStream::connect(("127.0.0.1", cluster.writer_port()))?;
    raw.set_read_timeout(Some(PATIENCE))?;
    raw.write_all(&pgwire::startup::start(&[("user", "postgres")]))?;
    let mut said = Vec::new();
    while !said.ends_with(b"Z\0\0\0\x05I") {
        let mut byte = [0];
        raw.read_exact(&mut byte)?;
        said.extend(byte);
    }
    cluster.kill("router", "TERM")?;
    said.clear();
    raw.read_to_end(&mut said)?;
    let last = String::from_utf8_lossy(&said);
    ensure!(last.starts_with('E') && last.contains("the router is shutting down"), "{last:?}");
    Ok(())
}

/// Whether the last release made this, and left it open to all.
fn is_released(path: &Path) -> bool {
    let names = ["dev.json", "control", "log", "nodes", "run", "pg_hba.conf", "postgres.log"];
    let has = |names: &[&str]| path.iter().any(|part| names.iter().any(|name| part == *name));
    let is_top = |name| path.ends_with(name);
    has(&names) && !has(&["pgdata", "tls"]) || is_top("instances") || is_top("instances/writer")
}

fn private(dir: &Path) -> Result<()> {
    // PostgreSQL's user passes through these.
    let passages = [dir.to_owned(), dir.join("instances"), dir.join("tls")];
    for path in tree(dir) {
        let Ok(found) = path.symlink_metadata() else { continue };
        let allowed = if passages.contains(&path) { 0o011 } else { 0 };
        let is_open = (found.is_file() || found.is_dir()) && found.mode() & 0o077 & !allowed != 0;
        ensure!(!is_open, "{} has mode {:o}", path.display(), found.mode());
    }
    let readable = readable_by_nobody(dir)?.unwrap_or_default();
    ensure!(readable.is_empty(), "nobody can read {readable}");
    Ok(())
}

/// The files that user `nobody` can open, given their names; none unless we are root.
fn readable_by_nobody(dir: &Path) -> Result<Option<String>> {
    if fs::metadata(dir)?.uid() != 0 {
        return Ok(None);
    }
    let files = tree(dir).into_iter().filter(|path| path.is_file());
    let mut grep = Command::new("grep");
    let output = grep.args(["-l", "-s", ""]).args(files).uid(NOBODY).gid(NOBODY).output()?;
    Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// `dir` and everything below it. Running processes remove files meanwhile.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let mut found = vec![dir.to_owned()];
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => found.extend(tree(&entry.path())),
            _ => found.push(entry.path()),
        }
    }
    found
}
