//! A page that redo cannot build harms only itself.
//!
//! Such a page is made by changing the writer's cached copy behind its back. The next record on it then names an item
//! that storage's page does not have.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use postgres::error::SqlState;
use serde_json::Value;
use tests::cluster::connect_to;
use tests::cluster::systemd::eventually;
use tests::faults::forge;
use tests::following::{catch_up, is_ready, port_of};
use tests::hard::{lose_host, run, value};
use tests::metrics::metric;
use tests::{Cluster, Options, installed};

const BLOCK: usize = 8192;
const REPLICA: &str = "replica-1";
const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
/// Rows in the two pages of a table that stay readable.
const READABLE: i64 = 452;

/// Copies a block over another in the writer's cache. Neither may be in shared buffers.
fn overwrite(client: &mut Client, from: (&str, usize), to: (&str, usize)) -> Result<()> {
    let data = PathBuf::from(value::<String>(client, "show data_directory")?);
    let mut path_of =
        |relation| value::<String>(client, &format!("select pg_relation_filepath('{relation}')"));
    let (source, target, mut page) = (path_of(from.0)?, path_of(to.0)?, vec![0; BLOCK]);
    File::open(data.join(source))?.read_exact_at(&mut page, (from.1 * BLOCK) as u64)?;
    let row = client.query_one("select page_checksum($1, $2)", &[&page, &(to.1 as i64)])?;
    page[8..10].copy_from_slice(&row.get::<_, i16>(0).to_le_bytes());
    forge::write(&data, &target, (to.1 * BLOCK) as u64, &page)
}

/// A table of three pages, of which storage cannot build the last.
fn break_table(client: &mut Client, name: &str) -> Result<()> {
    run(client, &format!("create table {name} as select n from generate_series(1, 500) n"))?;
    run(client, &format!("vacuum full {name}"))?;
    overwrite(client, (name, 0), (name, 2))?;
    delete_item(client, name, 100)
}

fn delete_item(client: &mut Client, table: &str, item: u32) -> Result<()> {
    let sql = format!("delete from {table} where ctid = '(2,{item})'");
    client.batch_execute("set jit = off; set enable_seqscan = off")?;
    ensure!(client.execute(&sql, &[])? == 1, "{sql} finds no row");
    Ok(())
}

/// The index `broken`, whose only leaf storage cannot build.
fn break_index(client: &mut Client) -> Result<()> {
    run(
        client,
        "create table indexed as select n from generate_series(1, 300) n;
         create index broken on indexed(n) where n <= 10 or n > 1000;
         create index larger on indexed(n)",
    )?;
    overwrite(client, ("larger", 1), ("broken", 1))?;
    run(client, "drop index larger; insert into indexed values (2000)")
}

const BY_INDEX: &str = "select count(*) from indexed where n > 1000";

/// The query fails with an error that names the relation's file and the block.
fn is_refused(client: &mut Client, sql: &str, relation: &str, block: u32) -> Result<()> {
    client
        .batch_execute("set jit = off; set enable_seqscan = off; set statement_timeout = '60s'")?;
    let file: String = value(client, &format!("select pg_relation_filepath('{relation}')"))?;
    let error = client.simple_query(sql).err().with_context(|| format!("{sql} succeeds"))?;
    let error = error.as_db_error().with_context(|| format!("{sql}: {error}"))?;
    let is_named = [format!("block {block} "), file].iter().all(|it| error.message().contains(it));
    ensure!(*error.code() == SqlState::DATA_CORRUPTED && is_named, "{sql}: {error:?}");
    Ok(())
}

fn only_the_last_page_is_refused(client: &mut Client, table: &str) -> Result<()> {
    is_refused(client, &format!("select count(*) from {table}"), table, 2)?;
    let others = format!("select count(*) from {table} where ctid < '(2,0)'");
    assert_eq!(value::<i64>(client, &others)?, READABLE);
    Ok(())
}

/// `doctor` and the nodes' metric come to show so many pages.
fn are_reported(cluster: &Cluster, count: u32) -> Result<()> {
    eventually(|| {
        let mut most = 0.0f64;
        for node in NODES {
            most = most.max(metric(cluster, node, "sixfold_node_unbuildable_pages")?);
        }
        ensure!(most == f64::from(count), "the metric is {most}, not {count}");
        let report: Value =
            serde_json::from_slice(&cluster.try_sixfold(&["doctor", "--json"])?.stdout)?;
        let mut findings = report["findings"].as_array().into_iter().flatten();
        let finding = findings.find(|finding| finding["check"] == "pages").context("no check")?;
        let message = finding["message"].as_str().unwrap_or_default();
        let is_right = match count {
            0 => finding["level"] == "ok",
            _ => {
                let words = [&format!("at least {count} page"), " block "];
                finding["level"] == "failure" && words.iter().all(|it| message.contains(it))
            }
        };
        ensure!(is_right, "{finding:#}");
        Ok(())
    })
}

fn start(mut options: Options) -> Result<(Cluster, Client)> {
    options.arguments.push("--set=autovacuum=off".to_owned());
    let cluster = Cluster::up(options)?;
    let mut writer = cluster.connect()?;
    run(&mut writer, "create extension pageinspect")?;
    Ok((cluster, writer))
}

fn is_contained(options: Options) -> Result<()> {
    let (cluster, mut writer) = start(options)?;
    // A defect in storage's redo leaves a replica's own replay intact. The first of these records would not.
    cluster.wait_until("the replica is ready", |status| is_ready(status, REPLICA))?;
    cluster.kill(REPLICA, "KILL")?;
    let tables = ["truncated", "dropped", "salvaged", "imaged"];
    tables.iter().try_for_each(|table| break_table(&mut writer, table))?;
    break_index(&mut writer)?;
    cluster.wipe(REPLICA)?;
    cluster.start(REPLICA)?;
    cluster.wait_until("the replica is ready", |status| is_ready(status, REPLICA))?;

    // The session would end with the replica's server. It meets one page before replay does, and the others after.
    let mut replica = connect_to(port_of(&cluster, REPLICA)?)?;
    only_the_last_page_is_refused(&mut replica, "dropped")?;
    for item in [101, 102] {
        tables.iter().try_for_each(|table| delete_item(&mut writer, table, item))?;
        run(&mut writer, "insert into indexed values (3000)")?;
        catch_up(&mut writer, &mut replica)?;
        tables.iter().try_for_each(|table| only_the_last_page_is_refused(&mut replica, table))?;
        is_refused(&mut replica, BY_INDEX, "broken", 1)?;
    }
    // One record changes that page and a good one.
    run(&mut writer, "update truncated set n = -1 where ctid = '(2,103)'")?;
    catch_up(&mut writer, &mut replica)?;
    let moved = "select n from truncated where ctid >= '(3,0)'";
    assert_eq!(value::<i32>(&mut replica, moved)?, -1);
    // A node reports the pages that it was asked for, and a replica asks any three. This command asks them all.
    ensure!(!cluster.try_sixfold(&["verify-volume"])?.status.success(), "the volume passes");
    are_reported(&cluster, 5)?;

    run(&mut writer, "alter system set full_page_writes = on; select pg_reload_conf()")?;
    while !value::<bool>(&mut writer, "select full_page_writes from pg_control_checkpoint()")? {
        run(&mut writer, "checkpoint")?;
    }
    delete_item(&mut writer, "imaged", 103)?;
    catch_up(&mut writer, &mut replica)?;
    let imaged: i64 = value(&mut writer, "select count(*) from imaged")?;
    assert_eq!(value::<i64>(&mut replica, "select count(*) from imaged")?, imaged);
    are_reported(&cluster, 4)?;

    cluster.kill(REPLICA, "KILL")?;
    let mut writer = lose_host(&cluster)?;
    assert_eq!(value::<i64>(&mut writer, "select count(*) from imaged")?, imaged);
    tables[..3].iter().try_for_each(|table| only_the_last_page_is_refused(&mut writer, table))?;
    is_refused(&mut writer, BY_INDEX, "broken", 1)?;
    // No cache has these pages any more.
    let output = cluster.try_sixfold(&["verify-volume", "--all"])?;
    let found = String::from_utf8_lossy(&output.stdout).matches("it cannot be built").count();
    ensure!(output.status.code() == Some(1) && found == 4, "{output:?}");
    run(
        &mut writer,
        "reindex index broken; truncate truncated; drop table dropped;
         set zero_damaged_pages = on; vacuum full salvaged; reset zero_damaged_pages",
    )?;
    assert_eq!(value::<i64>(&mut writer, BY_INDEX)?, 3);
    assert_eq!(value::<i64>(&mut writer, "select count(*) from salvaged")?, READABLE);
    are_reported(&cluster, 0)?;
    cluster.verify_volume().map(drop)
}

#[test]
fn readers_get_an_error_and_replicas_go_on_until_the_page_is_gone() -> Result<()> {
    is_contained(Options::with(&["--replicas=1", "--backup=off"]))
}

#[test]
fn the_same_on_postgresql_18() -> Result<()> {
    if !installed::postgresql(18) {
        return Ok(());
    }
    is_contained(crate::versions::options(18, &["--replicas=1", "--backup=off"])?)
}

#[test]
fn a_replica_survives_a_row_that_moves_from_such_a_page_to_one_that_it_skips() -> Result<()> {
    let mut options = Options::with(&["--replicas=0", "--backup=off"]);
    options.environment.push(("SIXFOLD_PREWARM".to_owned(), "off".to_owned()));
    let (cluster, mut writer) = start(options)?;
    break_table(&mut writer, "t")?;
    run(&mut writer, "insert into t values (0)")?;
    cluster.sixfold(&["replica", "add"])?;
    let mut replica = connect_to(port_of(&cluster, REPLICA)?)?;
    catch_up(&mut writer, &mut replica)?;
    // A scan would fetch the next page too.
    is_refused(&mut replica, "select n from t where ctid = '(2,1)'", "t", 2)?;

    run(&mut writer, "update t set n = -1 where ctid = '(2,103)'")?;
    catch_up(&mut writer, &mut replica)?;
    assert_eq!(value::<i32>(&mut replica, "select n from t where ctid = '(3,2)'")?, -1);
    Ok(())
}

#[test]
fn the_last_good_copy_is_logged_whole_before_it_is_evicted() -> Result<()> {
    let options = Options::with(&[
        "--replicas=0",
        "--backup=off",
        "--cache-size=16MB",
        "--set=shared_buffers=1MB",
    ]);
    let (cluster, mut writer) = start(options)?;
    break_table(&mut writer, "t")?;
    let rows: i64 = value(&mut writer, "select count(*) from t")?;
    let file: String = value(&mut writer, "select pg_relation_filepath('t')")?;
    let file = PathBuf::from(value::<String>(&mut writer, "show data_directory")?).join(file);
    run(&mut writer, "create table filler(n int, pad text) with (fillfactor = 10); checkpoint")?;
    eventually(|| {
        run(
            &mut writer,
            "insert into filler select n, repeat('a', 500) from generate_series(1, 1000) n",
        )?;
        ensure!(std::fs::read(&file)?[2 * BLOCK..] == [0; BLOCK], "the page is still cached");
        Ok(())
    })?;
    assert_eq!(value::<i64>(&mut writer, "select count(*) from t")?, rows);
    assert_eq!(value::<i64>(&mut lose_host(&cluster)?, "select count(*) from t")?, rows);
    are_reported(&cluster, 0)
}

mod full {
    use super::*;
    use crate::backup::{assert_refused, serve, wait_for_backup};

    /// Enough log for the archiver to have the page files saved.
    const LOAD: &str =
        "create table large as select n, repeat('a', 200) from generate_series(1, 80000) n";

    #[test]
    fn backups_copies_and_repairs_go_on() -> Result<()> {
        let backups = tempfile::tempdir()?;
        let url = format!("file://{}", backups.path().display());
        let (cluster, mut writer) = start(Options::with(&["--replicas=0", "--backup", &url]))?;
        wait_for_backup(&cluster, &[], |of| of["latest_time"].is_string())?;
        break_table(&mut writer, "t")?;
        run(&mut writer, LOAD)?;
        delete_item(&mut writer, "t", 101)?;
        crate::backup::wait_for_save(&cluster, backups.path())?;

        // The clone's own backup begins with files that have the page's marker.
        cluster.sixfold(&["volume", "clone", "main", "cloned"])?;
        let copies = [
            ("eager", ["--volume=main", "--eager"]),
            ("lazy", ["--volume=main", "--lazy"]),
            ("scanned", ["--volume=cloned", "--lazy"]),
        ];
        for (name, how) in copies {
            cluster.sixfold(&[&["restore", "--name", name], &how[..]].concat())?;
        }
        for name in ["cloned", "eager", "lazy", "scanned"] {
            let mut copy = serve(&cluster, name)?;
            only_the_last_page_is_refused(&mut copy, "t").context(name)?;
            assert_eq!(value::<i64>(&mut copy, "select count(*) from large")?, 80000);
            cluster.sixfold(&["volume", "delete", name, "--force"])?;
        }
        let drill = cluster.try_sixfold(&["backup", "verify", "--volume=main"])?;
        let said = [drill.stdout, drill.stderr].concat();
        ensure!(String::from_utf8_lossy(&said).contains("cannot be built"), "the drill is silent");
        assert_refused_by_verification(&cluster)?;

        let exported = crate::migrate::support::Exported::new()?;
        let output = cluster.try_sixfold(&["export", "--to", &exported.path()])?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() && said.contains("block 2 of"), "{said}");
        only_the_last_page_is_refused(&mut exported.start()?, "t")?;

        // Restarts forget nothing, and an empty node is rebuilt.
        are_reported(&cluster, 1)?;
        for node in NODES {
            cluster.kill(node, "KILL")?;
            if node == "a1" {
                cluster.wipe(node)?;
            }
            cluster.start(node)?;
            cluster.sixfold(&["node", "wait"])?;
            eventually(|| {
                ensure!(
                    metric(&cluster, node, "sixfold_segment_full")? == 1.0,
                    "it is not rebuilt"
                );
                Ok(())
            })?;
        }
        are_reported(&cluster, 1)?;
        cluster.sixfold(&["segment", "verify"])?;
        only_the_last_page_is_refused(&mut lose_host(&cluster)?, "t")
    }

    fn assert_refused_by_verification(cluster: &Cluster) -> Result<()> {
        let mut output = cluster.try_sixfold(&["verify-volume"])?;
        output.stderr.append(&mut output.stdout);
        assert_refused(output, "cannot be built");
        Ok(())
    }
}
