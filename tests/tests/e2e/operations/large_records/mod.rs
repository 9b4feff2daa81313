//! WAL records up to PostgreSQL's own maximum reach replicas, slots and backups.

mod full;

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use serde_json::Value;
use tests::cluster::{connect_to, free_port_pair};
use tests::following::{catch_up, instance, port_of};
use tests::hard::{run, value};
use tests::{Cluster, Options};

const LOGICAL: [&str; 4] = ["--set", "wal_level=logical", "--set", "max_prepared_transactions=2"];
/// One MiB of text that does not compress well.
const MEBIBYTE: &str = "(select string_agg(md5(n::text), '') from generate_series(1, 32768) n)";
const ROW: &str = "select n || ' ' || md5(body) from big";

/// The smallest `node --memory`.
const LEAST_MEBIBYTES: u64 = 256;

fn with_least_memory(mut options: Options) -> Options {
    options.environment.push(("SIXFOLD_NODE_MEMORY".to_owned(), format!("{LEAST_MEBIBYTES}MB")));
    options
}

/// Checks the largest resident size that a process in this status has had, in MiB.
fn check_peak_memory(status: &Value, name: &str, limit: u64) -> Result<()> {
    let mut processes = status["processes"].as_array().context("processes")?.iter();
    let pid = processes.find(|process| process["name"] == name).map(|process| &process["pid"]);
    let pid = pid.and_then(Value::as_u64).with_context(|| format!("{name} does not run"))?;
    let peak = tests::resident::peak_memory(pid)? >> 20;
    eprintln!("{name}: at most {peak} MiB");
    ensure!(peak <= limit, "{name} has used {peak} MiB");
    Ok(())
}

fn check_nodes_memory(status: &Value, limit: u64) -> Result<()> {
    let nodes = ["a1", "a2", "b1", "b2", "c1", "c2"];
    nodes.map(|node| check_peak_memory(status, node, limit)).into_iter().collect()
}

fn options(more: &[&str]) -> Options {
    Options::with(&[&LOGICAL[..], more].concat())
}

/// Creates a row of this size, whose every change logs all of it, and then a slot. Returns the row's MD5.
fn create_row(client: &mut Client, mebibytes: u32) -> Result<String> {
    let script = format!(
        "create table big(n int, body text);
         alter table big alter body set storage external, replica identity full;
         insert into big values (1, repeat({MEBIBYTE}, {mebibytes}));
         select pg_create_logical_replication_slot('changes', 'test_decoding')"
    );
    run(client, &script)?;
    value(client, "select md5(body) from big")
}

/// The MD5 of the old row in each change that the slot has yet to send.
fn decoded(client: &mut Client) -> Result<Vec<String>> {
    let sql = "select md5(split_part(data, '''', 2)) from pg_logical_slot_peek_changes('changes', null, null)
               where left(data, 16) = 'table public.big'";
    tests::hard::column(client, sql)
}

/// Waits until this instance is ready in this role, and connects to it.
fn ready(cluster: &Cluster, name: &str, role: &str) -> Result<Client> {
    cluster.wait_until(&format!("{name} is a {role}"), |status| {
        instance(status, name)
            .is_some_and(|found| found["role"] == role && found["state"] == "ready")
    })?;
    connect_to(port_of(cluster, name)?)
}

fn serve(cluster: &Cluster, volume: &str) -> Result<Client> {
    let port = free_port_pair()?;
    cluster.sixfold(&["dev", "serve", volume, "--port", &port.to_string()])?;
    connect_to(port)
}

/// Restores the volume as it is now, and connects to the copy.
fn restore(cluster: &Cluster) -> Result<Client> {
    cluster.sixfold(&["snapshot", "create", "now"])?;
    cluster.sixfold(&["restore", "--name=restored", "--snapshot=now"])?;
    serve(cluster, "restored")
}

#[test]
fn a_row_larger_than_a_batch_is_replicated_decoded_after_a_failover_and_restored() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let backup = format!("--backup=file://{}", backups.path().display());
    let cluster = Cluster::up(with_least_memory(options(&["--replicas=1", &backup])))?;
    let (mut writer, mut replica) = (cluster.connect()?, ready(&cluster, "replica-1", "replica")?);
    let md5 = create_row(&mut writer, 64)?;
    // The replica removes the record's segments, so the slot will read them from the volume.
    run(&mut writer, "update big set n = 2; checkpoint")?;
    catch_up(&mut writer, &mut replica)?;
    run(&mut replica, "checkpoint")?;
    assert_eq!(value::<String>(&mut replica, ROW)?, format!("2 {md5}"));

    // Settings that no record could store fail their statement.
    let huge = format!("alter system set archive_cleanup_command = '{}'", "x".repeat(9 << 20));
    let refused = format!("{:?}", writer.batch_execute(&huge));
    ensure!(refused.contains("would exceed 8 MiB"), "{refused:.500}");
    run(&mut writer, "select")?;

    cluster.kill("writer", "KILL")?;
    let mut writer = ready(&cluster, "replica-1", "writer")?;
    assert_eq!(decoded(&mut writer)?, std::slice::from_ref(&md5));
    assert_eq!(value::<String>(&mut restore(&cluster)?, ROW)?, format!("2 {md5}"));
    check_nodes_memory(&cluster.status()?, LEAST_MEBIBYTES)
}
