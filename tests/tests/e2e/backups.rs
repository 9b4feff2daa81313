//! Physical copies of an instance: `pg_basebackup` gives a safe one or fails; a copy of the files does not start.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use tests::cluster::{PATIENCE, connect_to};
use tests::following::{catch_up, port_of};
use tests::hard::{directory_for_postgres, lose_host, run, value};
use tests::stock::unprivileged;
use tests::tools::pg_bin;
use tests::{Cluster, Options, Stock};

const SUMMARY: &str =
    "select concat_ws(' ', count(*), sum(n), current_setting('full_page_writes')) from kept";

fn program(name: &str, arguments: &[&str], dir: &Path) -> Result<Output> {
    let mut command = unprivileged(&pg_bin().join(name))?;
    Ok(command.args(arguments).arg(dir).current_dir("/").output()?)
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_physical_copy_is_safe_or_does_not_start() -> Result<()> {
    // Another encoding and collation, which copies must have too.
    let has_icu = tests::installed::icu();
    let locale = if has_icu { "--icu-locale=sv" } else { "--locale=C" };
    let mut cluster = Cluster::up(Options::with(&["--encoding=LATIN1", locale]))?;
    run(&mut cluster.connect()?, "create table kept as select generate_series(1, 20000) n")?;
    let mut writer = lose_host(&cluster)?; // from here on, the table's pages are absent
    let scratch = directory_for_postgres()?;

    let files = scratch.path().join("files");
    let pgdata = cluster.writer()?["data_dir"].as_str().context("data_dir")?.to_owned();
    // Files may vanish meanwhile; what backup tools leave out is left out.
    Command::new("cp").arg("-a").arg(pgdata).arg(&files).output()?;
    fs::remove_file(files.join("postmaster.pid"))?;
    fs::remove_dir_all(files.join("pg_stat_tmp"))?;
    let started = program("postgres", &["--single", "-D"], &files)?;
    ensure!(!started.status.success() && said(&started).contains("back-up-with-pg_basebackup"));

    let dir = scratch.path().join("of-writer");
    let copy = Stock::of_backup(cluster.port(), &dir, &[])?;
    let mut restored = connect_to(copy.port)?;
    ensure!(value::<String>(&mut restored, SUMMARY)? == "20000 200010000 on");
    let major: i32 =
        value(&mut writer, "select current_setting('server_version_num')::int / 10000")?;
    ensure!(fs::read_to_string(dir.join("data/PG_VERSION"))? == format!("{major}\n"));
    for client in [&mut restored, &mut writer] {
        ensure!(value::<bool>(
            client,
            "select 'ä' > 'z' and current_setting('server_encoding') = 'LATIN1'"
        )?);
        ensure!(value::<bool>(client, "select 'a' < 'B'")? == has_icu);
    }
    drop(copy);

    of_a_replica(&cluster, &mut writer, scratch.path())?;

    cluster.down()?;
    let other = cluster.try_sixfold(&["dev", "up", "--encoding=UTF8"])?;
    ensure!(said(&other).contains("omit --encoding"), "{}", said(&other));
    Ok(())
}

fn of_a_replica(cluster: &Cluster, writer: &mut Client, scratch: &Path) -> Result<()> {
    cluster.sixfold(&["replica", "add"])?;
    let port = port_of(cluster, "replica-1")?;
    let mut replica = connect_to(port)?;
    let backup = |dir: &Path| {
        let from = format!("--dbname=host=127.0.0.1 port={port} user=postgres");
        let arguments = [&from, "--checkpoint=fast", "--no-sync", "--max-rate=10M", "-D"];
        program("pg_basebackup", &arguments, dir)
    };
    let refused = backup(&scratch.join("refused"))?;
    ensure!(!refused.status.success() && said(&refused).contains("full_page_writes=off"));

    // As the refusal says. Only the checkpointer's second checkpoint is sure to have seen the setting.
    run(writer, "alter system set full_page_writes = on; select pg_reload_conf()")?;
    while !value::<bool>(writer, "select full_page_writes from pg_control_checkpoint()")? {
        run(writer, "checkpoint")?;
    }
    run(writer, "checkpoint")?;
    catch_up(writer, &mut replica)?;
    let dir = scratch.join("of-replica");
    tests::stock::directory_for_postgres(&dir)?;
    let data = dir.join("data");
    let (done, is_within) = std::thread::scope(|scope| -> Result<(Output, bool)> {
        let running = scope.spawn(|| backup(&data));
        let streams = "select count(*) > 0 from pg_stat_progress_basebackup
                       where phase = 'streaming database files' and backup_streamed < backup_total / 2";
        let begun = Instant::now();
        while !running.is_finished() && !value::<bool>(&mut replica, streams)? {
            ensure!(begun.elapsed() < PATIENCE, "the backup does not begin");
            std::thread::sleep(Duration::from_millis(10));
        }
        // Replayed from a full-page image, so the page stays absent in the file and is fetched as of now.
        run(writer, "delete from kept where n = 20000")?;
        catch_up(writer, &mut replica)?;
        let is_within = value(&mut replica, streams)?;
        Ok((running.join().expect("no panic")?, is_within))
    })?;
    ensure!(done.status.success(), "{}", said(&done));
    let verified = program("pg_verifybackup", &["--quiet"], &data)?;
    ensure!(verified.status.success(), "{}", said(&verified));
    if is_within {
        let manifest: serde_json::Value =
            serde_json::from_slice(&fs::read(data.join("backup_manifest"))?)?;
        let end = manifest["WAL-Ranges"][0]["End-LSN"].as_str().context("the backup's end")?;
        run(writer, "create extension pageinspect")?;
        let covered = format!("select lsn <= '{end}' from page_header(get_raw_page('kept', 88))");
        ensure!(
            value::<bool>(writer, &covered)?,
            "the backup has a page from after its end, {end}"
        );
    }
    fs::remove_file(data.join("standby.signal"))?;
    let copy = Stock::adopt(&dir)?;
    let mut restored = connect_to(copy.port)?;
    let found: String = value(&mut restored, SUMMARY)?;
    ensure!(
        found == "19999 199990000 on" || !is_within && found == "20000 200010000 on",
        "{found}"
    );
    ensure!(value::<String>(&mut restored, "show primary_conninfo")?.is_empty());
    Ok(())
}
