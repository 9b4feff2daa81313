//! Minor releases of PostgreSQL: a server that is not as the shim assumes is refused by name (rules L120 to L124), and
//! what the real ones have changed works.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use serde_json::Value;
use tests::cluster::altered::Change::{Rename, Skip};
use tests::cluster::altered::{Altered, Change};
use tests::cluster::systemd::eventually;
use tests::cluster::{connect_to, minors, sixfold_binary};
use tests::following::{catch_up, instance, is_ready, port_of};
use tests::hard::{column, directory_for_postgres, lose_host, run, value};
use tests::stock::unprivileged;
use tests::tools::pg_bin;
use tests::{Cluster, Options};

use crate::backup::assert_refused;

const UNSUPPORTED: &str = "this server is not a supported PostgreSQL; ";
/// A plugin that every server has, under a name that `output_plugin_libraries` does not list by default.
const PLUGIN: &str = "$libdir/test_decoding";

/// Waits until the instance's server or daemon has logged this.
fn logged(cluster: &Cluster, name: &str, words: &str) -> Result<()> {
    eventually(|| {
        let mut grep = Command::new("grep");
        // The daemon's log is a link, which is followed only if it is named.
        grep.args(["-rqF", "--include=postgres.log", &format!("--include={name}.log"), words]);
        grep.arg(cluster.data_dir().join(format!("log/{name}.log")));
        ensure!(
            grep.arg(cluster.data_dir()).status()?.success(),
            "no `{words}`\n{}",
            cluster.logs()
        );
        Ok(())
    })
}

/// Stops the writer, and starts it with these changes.
fn restart(cluster: &Cluster, server: &Altered, changes: &[Change<'_>]) -> Result<()> {
    // It has ended by itself if it was refused.
    cluster.try_sixfold(&["dev", "kill", "writer", "--signal", "TERM"])?;
    server.change(changes)?;
    eventually(|| cluster.start("writer"))
}

fn refusal(client: &mut Client, sql: &str) -> Result<String> {
    let error = client.batch_execute(sql).err().with_context(|| format!("{sql} has succeeded"))?;
    Ok(error.as_db_error().map_or_else(|| error.to_string(), |error| error.message().to_owned()))
}

#[test]
fn a_server_that_breaks_an_assumption_is_refused_by_name() -> Result<()> {
    let server = Altered::new()?;
    let cluster = Cluster::up(server.options(&[]))?;
    run(&mut cluster.connect()?, "create table kept as select generate_series(1, 1000) n")?;

    for (change, cause) in [
        (Rename("StartupReplicationSlots"), "it lacks StartupReplicationSlots"),
        (Rename("client backend"), "GetBackendTypeDesc gives \"client backen_\""),
        (Skip("LockAcquire"), "its lock table cannot be read"),
    ] {
        restart(&cluster, &server, &[change])?;
        logged(&cluster, "writer", &format!("{UNSUPPORTED}{cause}"))?;
        ensure!(!is_ready(&cluster.status()?, "writer"), "it runs although {cause}");
    }

    let changes = [Rename("postgresql.auto.conf"), Skip("fsync_fname"), Rename("have_free_buffer")];
    restart(&cluster, &server, &changes)?;
    let mut client = cluster.connect_when_ready()?;
    logged(&cluster, "writer", "lacks have_free_buffer, so prewarming a replica's buffers is off")?;
    let refused = refusal(&mut client, "alter system set work_mem = '9MB'")?;
    ensure!(refused.starts_with("ALTER SYSTEM was not stored in the volume"), "{refused}");
    refusal(&mut client, "select pg_create_physical_replication_slot('unsaved')")?;
    logged(&cluster, "writer", "it changes a replication slot without syncing pg_replslot")?;

    // The daemon checks what a wrapper starts, too.
    server.wrap("exec \"$real\" \"$@\"")?;
    let mut client = lose_host(&cluster)?;

    // The table's pages are absent, however its file is spelled.
    let path: String = value(&mut client, "select pg_relation_filepath('kept')")?;
    run(&mut client, "create extension pageinspect")?;
    for (block, spelled) in
        [format!("base/../{path}"), format!("../pgdata/{path}")].iter().enumerate()
    {
        let copy: u32 = value(&mut client, &format!("select lo_import('{spelled}')"))?;
        let rows =
            format!("select count(*) from heap_page_items(lo_get({copy}, {block} * 8192, 8192))");
        assert_eq!(value::<i64>(&mut client, &rows)?, 226, "{spelled}");
        client = if block == 0 { lose_host(&cluster)? } else { client };
    }
    Ok(())
}

#[test]
fn a_replica_that_cannot_keep_a_guarantee_refuses_a_base_backup() -> Result<()> {
    let server = Altered::new()?;
    let cluster = Cluster::up(server.options(&["--set=full_page_writes=on"]))?;
    let mut writer = cluster.connect()?;
    run(&mut writer, "create table marks(n int); checkpoint")?;
    server.change(&[Skip("XLogFlush")])?;
    cluster.sixfold(&["replica", "add"])?;
    let (port, scratch) = (port_of(&cluster, "replica-1")?, directory_for_postgres()?);
    let mut replica = connect_to(port)?;
    let mut backup = unprivileged(&pg_bin().join("pg_basebackup"))?;
    backup.arg(format!("--dbname=host=127.0.0.1 port={port} user=postgres")).current_dir("/");
    backup.args(["--checkpoint=fast", "--max-rate=1M", "-D"]).arg(scratch.path().join("data"));
    let done = std::thread::scope(|scope| {
        let running = scope.spawn(|| backup.output());
        while !running.is_finished() {
            run(&mut writer, "insert into marks values (1)")?;
            catch_up(&mut writer, &mut replica)?;
        }
        anyhow::Ok(running.join().expect("no panic")?)
    })?;
    ensure!(!done.status.success(), "the backup has succeeded");
    logged(&cluster, "replica-1", "its minimum recovery point does not move")
}

#[test]
fn doctor_reports_a_server_that_is_newer_than_any_checked() -> Result<()> {
    let (cluster, server) = (Cluster::up(Options::default())?, Altered::new()?);
    server.wrap("echo 'postgres (PostgreSQL) 15.99'")?;
    let mut doctor = Command::new(sixfold_binary());
    doctor.args(["doctor", "--json", "--dir"]).arg(cluster.data_dir());
    let output = doctor.env("SIXFOLD_PG_BIN", server.bin()).output()?;
    let report: Value = serde_json::from_slice(&output.stdout)?;
    let findings = report["findings"].as_array().context("findings")?;
    let is_it = |finding: &Value| {
        let message = finding["message"].as_str().unwrap_or_default();
        finding["level"] == "warning"
            && message.starts_with("PostgreSQL 15.99 (this machine) is newer")
            && message.contains("15.18, 15.20")
    };
    ensure!(findings.iter().any(is_it), "{report:#}");

    an_output_plugin_is_allowed_by_a_parameter(&cluster)?;
    an_older_pg_upgrade_is_named_as_the_cause(&cluster)
}

fn changes(client: &mut Client) -> Result<Vec<String>> {
    column(
        client,
        "select data from pg_logical_slot_get_changes('feed', null, null) where data like 'table%'",
    )
}

fn create_slot() -> String {
    format!("select pg_create_logical_replication_slot('feed', '{PLUGIN}')")
}

fn an_output_plugin_is_allowed_by_a_parameter(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.connect()?;
    run(&mut client, "create table orders(id int); alter system set wal_level = logical")?;
    if !value::<bool>(
        &mut client,
        "select current_setting('output_plugin_libraries', true) is not null",
    )? {
        return Ok(());
    }
    let mut client = lose_host(cluster)?;
    let error = client.batch_execute(&create_slot()).err().context("the plugin was allowed")?;
    assert_eq!(error.code(), Some(&postgres::error::SqlState::INSUFFICIENT_PRIVILEGE));
    run(&mut client, &format!("alter system set output_plugin_libraries = pgoutput, '{PLUGIN}'"))?;
    run(&mut client, "select pg_reload_conf()")?;
    eventually(|| run(&mut client, &create_slot()))?;
    run(&mut client, "insert into orders values (1)")?;
    let mut client = lose_host(cluster)?;
    assert_eq!(changes(&mut client)?, ["table public.orders: INSERT: id[integer]:1"]);
    run(&mut client, "select pg_drop_replication_slot('feed')")
}

fn an_older_pg_upgrade_is_named_as_the_cause(cluster: &Cluster) -> Result<()> {
    // Once both versions are current there is no such pair, and nothing is missing.
    if !tests::installed::postgresql(18) || !minors::is_too_new_for(18)? {
        return Ok(());
    }
    let refused = cluster.try_sixfold(&["volume", "upgrade", "main", "--to=18"])?;
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_refused(
        refused,
        "is too old for this database: its tables have the column option pg_attver",
    );
    ensure!(said.contains("postgresql-client-18") && said.contains("to 18.7 or later"), "{said}");
    // The lines before the error show progress, and their number depends on the machine's speed.
    let error = said.lines().skip_while(|line| !line.starts_with("sixfold: "));
    ensure!(error.count() == 2 && !said.contains("stopping writes"), "{said}");
    run(&mut cluster.connect()?, "insert into orders values (2)")
}

mod full {
    use super::*;

    #[test]
    fn a_slot_from_before_output_plugin_libraries_works_after_an_upgrade() -> Result<()> {
        let Some(_minor) = minors::old_minor()? else { return Ok(()) };
        let cluster = Cluster::up(Options::with(&["--set=wal_level=logical"]))?;
        run(&mut cluster.connect()?, &format!("create table orders(id int); {}", create_slot()))?;
        let programs = format!("--pg-bin={}", pg_bin().display());
        cluster.sixfold(&["volume", "upgrade", "main", "--to=18", &programs])?;
        let mut client = cluster.connect()?;
        run(&mut client, "insert into orders values (1)")?;
        assert_eq!(changes(&mut client)?, ["table public.orders: INSERT: id[integer]:1"]);
        Ok(())
    }

    #[test]
    fn a_promotion_that_does_not_load_the_slots_is_undone() -> Result<()> {
        let server = Altered::new()?;
        let cluster = Cluster::up(server.options(&[]))?;
        run(&mut cluster.connect()?, "select pg_create_physical_replication_slot('kept', true)")?;
        server.change(&[Skip("durable_unlink")])?;
        cluster.sixfold(&["replica", "add"])?;
        server.change(&[])?;
        cluster.kill("writer", "KILL")?;
        cluster.wait_until("the replica writes", |status| {
            let writes = instance(status, "replica-1").is_some_and(|one| one["role"] == "writer");
            writes && is_ready(status, "replica-1")
        })?;
        let slots = "select slot_name::text from pg_replication_slots";
        assert_eq!(column::<String>(&mut cluster.connect_when_ready()?, slots)?, ["kept"]);
        Ok(())
    }
}
