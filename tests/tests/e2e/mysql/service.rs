//! The daemon's own sessions, which run beside each other in every server.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::harness::{Session, connect, eventually, value};

pub fn check(port: u16) -> Result<()> {
    let mut root = connect(port)?;
    let data = PathBuf::from(value(&mut root, "SELECT @@datadir")?);
    let socket = data.with_file_name("run/admin.sock");
    check_temporary_tables(root, &socket)?;
    let rows = query(&socket, "SET @n = 7; SELECT 1 INTO @n FROM DUAL WHERE 0; SELECT @n + 1")?;
    ensure!(rows.value() == Some("8"), "the INTO has outlived its statement: {rows:?}");
    Ok(())
}

fn query(socket: &Path, sql: &str) -> Result<mywire::Rows> {
    Ok(mywire::Client::login(UnixStream::connect(socket)?, "sixfold", "")?.query(sql)?)
}

/// The server names the files of a query's temporary table after its session's id and a count. Two new sessions run the same
/// query here, and the first waits for a row lock while it has such files.
fn check_temporary_tables(mut root: Session, socket: &Path) -> Result<()> {
    let read = |first: u32| -> Result<()> {
        let sql = format!(
            "SET tmp_memory_table_size = 0; SELECT SUM(id) \
             FROM (SELECT {first} + seq AS n FROM app.seq_0_to_2 LIMIT 3) on_disk \
             STRAIGHT_JOIN app.t ON id = n FOR UPDATE"
        );
        let rows = query(socket, &sql)?;
        ensure!(rows.value() == Some(&(3 * first + 3).to_string()), "from {first}: {rows:?}");
        Ok(())
    };
    root.query("BEGIN; SELECT id FROM app.t WHERE id = 1 FOR UPDATE")?;
    std::thread::scope(|scope| {
        let first = scope.spawn(|| read(1));
        let second = eventually(|| {
            let waits = root.query("SHOW STATUS LIKE 'Innodb_row_lock_current_waits'")?;
            ensure!(waits.get("Value") == Some("1"), "the first query is not waiting");
            Ok(())
        })
        .and_then(|()| read(100));
        drop(root);
        first.join().ok().context("a panic")?.and(second)
    })
}
