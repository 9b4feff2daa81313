//! The daemon's own sessions, which run beside each other in every server.

use std::os::unix::net::UnixStream;

use anyhow::{Context as _, Result, ensure};

use super::harness::{connect, eventually, value};

/// The server names the files of a query's temporary table after its session's id and a count. Two new sessions run the same
/// query here, and the first waits for a lock while it has such files.
pub fn check_temporary_tables(port: u16) -> Result<()> {
    let mut root = connect(port)?;
    let data = std::path::PathBuf::from(value(&mut root, "SELECT @@datadir")?);
    let socket = data.with_file_name("run/admin.sock");
    let read = |name: &str| -> Result<()> {
        let mut session = mywire::Client::login(UnixStream::connect(&socket)?, "sixfold", "")?;
        let rows = session.query(&format!(
            "SET tmp_memory_table_size = 0; \
             SELECT MAX(name), SUM(GET_LOCK(CONCAT(name, seq), 600)) \
             FROM (SELECT '{name}' name, seq FROM mysql.seq_1_to_3 LIMIT 3) stored_on_disk"
        ))?;
        ensure!(rows.rows == [[Some(name.into()), Some("3".into())]], "{rows:?}");
        Ok(())
    };
    std::thread::scope(|scope| {
        root.query("DO GET_LOCK('first2', 0)")?;
        let first = scope.spawn(|| read("first"));
        let second = eventually(|| {
            let waits = value(&mut root, "SELECT IS_FREE_LOCK('first1')")? == "0";
            ensure!(waits || first.is_finished(), "the first query has not begun");
            Ok(())
        })
        .and_then(|()| read("second"));
        drop(root);
        first.join().ok().context("a panic")?.and(second)
    })
}
