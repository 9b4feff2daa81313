//! A router on the server's host gives it the client's socket (rule M26).

use std::io::Write as _;
use std::net::TcpStream;

use anyhow::{Result, ensure};
use tests::Cluster;

use super::harness::{connect, eventually, login, ready, up, value};

fn open_files(cluster: &Cluster, name: &str) -> Result<usize> {
    Ok(std::fs::read_dir(format!("/proc/{}/fd", cluster.pid(name)?))?.count())
}

/// Sessions that end in any way leave nothing in the router, which holds one socket of the server's for each.
fn check_ends(cluster: &Cluster) -> Result<()> {
    const ROUNDS: usize = 20;
    let port = cluster.writer_port();
    let mut root = connect(port)?;
    let before = open_files(cluster, "router")?;
    let mut killed = Vec::new();
    for _ in 0..ROUNDS {
        drop(connect(port)?);
        ensure!(login(port, "root", "wrong").is_err());
        TcpStream::connect(("127.0.0.1", port))?.write_all(b"no login")?;
        let mut session = connect(port)?;
        root.query(&format!("KILL {}", value(&mut session, "SELECT CONNECTION_ID()")?))?;
        ensure!(session.query("DO 0").is_err());
        killed.push(session);
    }
    eventually(|| {
        let now = open_files(cluster, "router")?;
        ensure!(now < before + ROUNDS, "the router had {before} open files, and has {now}");
        Ok(())
    })
}

pub(super) fn check(options: &[&str]) -> Result<()> {
    let Some(cluster) = up(&[&["--replicas=1"], options].concat(), &[])? else { return Ok(()) };
    ready(&cluster, "replica-1", "replica")?;
    check_ends(&cluster)?;
    let writer = connect(cluster.writer_port())?;
    let reader = eventually(|| {
        let mut session = login(cluster.reader_port(), "root", "")?;
        ensure!(value(&mut session, "SELECT @@innodb_read_only = 1")? == "1", "it is the writer");
        Ok(session)
    })?;
    cluster.kill("router", "KILL")?;
    for mut session in [writer, reader] {
        // Both are larger than a socket's buffer.
        let text = "a".repeat(8 << 20);
        ensure!(value(&mut session, &format!("SELECT '{text}'"))? == text);
    }
    Ok(())
}

#[test]
fn sessions_on_the_routers_host_do_not_pass_through_it() -> Result<()> {
    check(&[])
}
