//! A copy of a database runs no background work until it is activated.
//!
//! `pg_prewarm` stands for any extension with a worker: every PostgreSQL has it, and Sixfold makes no exception for it.

mod full;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use postgres::error::SqlState;
use serde_json::json;
use tests::cluster::{connect_to, free_port_pair};
use tests::hard::{directory_for_postgres, lose_host, run, value};
use tests::{Cluster, Options, Stock};

use crate::backup::assert_refused;
use crate::mysql::harness::eventually;

const PRELOAD: &str = "alter system set shared_preload_libraries = pg_prewarm";
/// Whether `pg_prewarm`'s worker has written its file.
const HAS_WORKED: &str = "select (pg_stat_file('autoprewarm.blocks', true)).size is not null";
const HAS_LAUNCHER: &str =
    "select count(*) > 0 from pg_stat_activity where backend_type = 'logical replication launcher'";

fn activation(client: &mut Client) -> Result<String> {
    value(client, "select sixfold_activation()")
}

fn wait_for(client: &mut Client, condition: &str) -> Result<()> {
    eventually(|| value::<bool>(client, condition)?.then_some(()).context(condition.to_owned()))
}

fn serve(cluster: &Cluster, volume: &str) -> Result<Client> {
    let port = free_port_pair()?;
    cluster.sixfold(&["dev", "serve", volume, "--port", &port.to_string()])?;
    connect_to(port)
}

fn backup_to(dir: &tempfile::TempDir) -> String {
    format!("--backup=file://{}", dir.path().display())
}

fn rewind(cluster: &Cluster, snapshot: &str) -> Result<String> {
    cluster.sixfold(&["snapshot", "create", snapshot])?;
    cluster.sixfold(&["volume", "rewind", "main", "--snapshot", snapshot])
}

/// A stock server that publishes the table `news`.
fn publisher(dir: &std::path::Path) -> Result<(Stock, Client)> {
    let server = Stock::start(dir, &[("wal_level", "logical")])?;
    let mut client = connect_to(server.port)?;
    run(&mut client, "create table news(n int primary key); insert into news values (1)")?;
    run(&mut client, "create publication news for table news")?;
    Ok((server, client))
}

fn subscribe(client: &mut Client, publisher: &Stock) -> Result<()> {
    client.batch_execute("create table news(n int primary key)")?;
    client.batch_execute(&format!(
        "create subscription news connection 'host=127.0.0.1 port={} user=postgres' publication news",
        publisher.port
    ))?;
    wait_for(client, "select bool_and(srsubstate = 'r') from pg_subscription_rel")
}

/// Nothing runs, although the worker is told to write its file every second. Parallel query works.
fn check_held(client: &mut Client) -> Result<()> {
    client.batch_execute("alter system set pg_prewarm.autoprewarm_interval = 1")?;
    client.batch_execute("select pg_reload_conf()")?;
    std::thread::sleep(Duration::from_millis(1500));
    ensure!(!value::<bool>(client, HAS_WORKED)? && !value::<bool>(client, HAS_LAUNCHER)?);
    client.batch_execute(
        "select set_config(name, 'on', false) from pg_settings
         where name in ('force_parallel_mode', 'debug_parallel_query')",
    )?;
    let plan = tests::hard::column::<String>(client, "explain analyze select 1")?;
    ensure!(plan.iter().any(|line| line.contains("Workers Launched: 1")), "{plan:?}");
    Ok(client.batch_execute("reset all")?)
}

#[test]
fn a_copy_holds_its_workers_until_it_is_activated_and_one_without_any_is_active() -> Result<()> {
    let dir = directory_for_postgres()?;
    let (source, mut published) = publisher(dir.path())?;
    let backups = tempfile::tempdir()?;
    let cluster = Cluster::up(Options::with(&[&backup_to(&backups)]))?;
    cluster.connect()?.batch_execute("create extension pg_prewarm; create role plain")?;
    let said = rewind(&cluster, "plain")?;
    assert!(!said.contains("inactive"), "{said}");
    let mut main = cluster.connect_when_ready()?;
    subscribe(&mut main, &source)?;

    main.batch_execute(PRELOAD)?;
    let said = rewind(&cluster, "busy")?;
    let notice = "held: subscription news, workers of pg_prewarm; to start that, run `sixfold volume activate main`";
    for said in [said, cluster.sixfold(&["status"])?, cluster.sixfold(&["volume", "show", "main"])?]
    {
        assert!(said.contains(notice), "{said}");
    }
    published.batch_execute("insert into news values (2)")?;
    cluster.sixfold(&["volume", "clone", "main", "second"])?;
    assert_refused(cluster.try_sixfold(&["volume", "activate", "second"])?, "has no writer");

    let mut main = lose_host(&cluster)?;
    check_held(&mut main)?;
    assert_eq!(value::<i64>(&mut main, "select count(*) from news")?, 1);
    assert!(value::<i64>(&mut main, "select pg_prewarm('news')")? > 0, "the library is loaded");
    let log = std::fs::read_to_string(cluster.data_dir().join("log/writer.log"))?;
    assert!(log.contains(notice), "{log}");
    let log: String = value(&mut main, "select pg_read_file('../postgres.log')")?;
    assert!(log.contains("is held until this copy is active"), "{log}");
    let refused = main.batch_execute("set local role plain; select sixfold_activate()");
    assert_eq!(refused.expect_err("no superuser").code(), Some(&SqlState::INSUFFICIENT_PRIVILEGE));
    main.batch_execute("alter system set sixfold.activate = 'on'").expect_err("only in a session");
    assert_eq!(cluster.status()?["volume"]["activation"]["state"], "inactive");

    let said = cluster.sixfold(&["volume", "activate", "main", "--json"])?;
    let started = &serde_json::from_str::<serde_json::Value>(&said)?["activated"]["started"];
    assert_eq!(started, &json!(["subscription news", "workers of pg_prewarm"]));
    // The session shows that there was no restart, and the file that the worker has the reloaded setting.
    wait_for(&mut main, "select count(*) = 2 from news")?;
    wait_for(&mut main, HAS_WORKED)?;
    assert_eq!(activation(&mut lose_host(&cluster)?)?, "active");

    let mut second = serve(&cluster, "second")?;
    assert_eq!(activation(&mut second)?, "inactive: subscription news, workers of pg_prewarm");
    second.batch_execute("alter subscription news disable")?;
    assert_eq!(value::<String>(&mut second, "select sixfold_activate()")?, "active");
    wait_for(&mut second, HAS_LAUNCHER)
}
