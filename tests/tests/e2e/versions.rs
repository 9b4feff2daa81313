//! PostgreSQL 16 to 18, and data checksums. `make test PG=18` runs the other end-to-end tests on another version.

#[cfg(feature = "suites")]
mod minors;

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use tests::cluster::{PATIENCE, connect_to, free_port_pair};
use tests::following::{catch_up, instance, is_ready, port_of};
use tests::hard::{column, directory_for_postgres, run, same, value};
use tests::tools::pg_bin_of;
use tests::{Cluster, Ledger, Options};

use crate::backup::assert_refused;

/// Heap pages that are pruned, frozen and hinted, in a tablespace and in a copied database, and a prepared transaction.
const WORKLOAD: &str = "
    create extension amcheck;
    create table t(n int primary key, filler text) tablespace elsewhere;
    insert into t select n, repeat('x', 100) from generate_series(1, 2000) n;
    checkpoint; select count(*) from t;
    delete from t where n % 4 = 0; vacuum freeze t;
    update t set filler = 'changed' where n % 10 = 1;
    vacuum full pg_class;
    create database copied strategy file_copy;
    begin; insert into t values (0, 'prepared'); prepare transaction 'open'";

pub fn options(major: u32, more: &[&str]) -> Result<Options> {
    let version = format!("--pg-version={major}");
    let own = [version.as_str(), "--set=max_prepared_transactions=2"];
    let mut options = Options::with(&[&own, more].concat());
    let programs = pg_bin_of(major)?.display().to_string();
    options.environment.push((format!("SIXFOLD_PG{major}_BIN"), programs));
    Ok(options)
}

fn replica(cluster: &Cluster, name: &str) -> Result<Client> {
    cluster.wait_until(&format!("{name} is a replica"), |status| {
        is_ready(status, name) && instance(status, name).is_some_and(|it| it["role"] == "replica")
    })?;
    connect_to(port_of(cluster, name)?)
}

/// Kills the writer; a session on the replica, which has taken over.
fn fail_over(cluster: &Cluster) -> Result<Client> {
    cluster.kill("writer", "KILL")?;
    cluster.wait_until("the replica writes", |status| {
        let writes = instance(status, "replica-1").is_some_and(|it| it["role"] == "writer");
        writes && is_ready(status, "replica-1")
    })?;
    cluster.connect_when_ready()
}

/// Opens the volume on an empty disk, after [`fail_over`].
fn wipe_cache(cluster: &Cluster) -> Result<Client> {
    cluster.kill("replica-1", "KILL")?;
    cluster.wipe("replica-1")?;
    cluster.start("replica-1")?;
    cluster.connect_when_ready()
}

fn check_table(client: &mut Client) -> Result<()> {
    let sql = "select array[count(*), count(*) filter (where filler = 'changed')] from t";
    same("rows", &value::<Vec<i64>>(client, sql)?, &[1500, 200])?;
    run(client, "select bt_index_check('t_pkey', true)")
}

/// Runs the workload, then a failover under load, then a start on an empty disk.
fn survives(major: u32, checksums: &str, more: &[&str]) -> Result<Cluster> {
    let cluster = Cluster::up(options(major, &[&["--replicas=1"], more].concat())?)?;
    let mut client = cluster.connect()?;
    let settings = "select current_setting('server_version_num')::int / 10000 || ' ' || current_setting('data_checksums')";
    same("settings", &column::<String>(&mut client, settings)?, &[format!("{major} {checksums}")])?;
    let location = directory_for_postgres()?;
    run(
        &mut client,
        &format!("create tablespace elsewhere location '{}'", location.path().display()),
    )?;
    let mut reader = replica(&cluster, "replica-1")?;
    run(&mut client, WORKLOAD).with_context(|| cluster.logs())?;
    Ledger::create(&mut client)?;
    catch_up(&mut client, &mut reader)?;
    check_table(&mut reader)?;

    let ports = [port_of(&cluster, "writer")?, port_of(&cluster, "replica-1")?];
    let ledger = Ledger::follow(&ports, 0, 2).paced();
    ledger.wait_for_progress(50, PATIENCE)?;
    fail_over(&cluster)?;
    ledger.wait_for_progress(50, PATIENCE)?;
    let promises = ledger.stop();
    check_table(&mut reader)?;
    cluster.verify_volume()?;

    let mut client = wipe_cache(&cluster)?;
    promises.verify(&mut client)?;
    check_table(&mut client)?;
    run(&mut client, "commit prepared 'open'")?;
    ensure!(value::<String>(&mut client, "select filler from t where n = 0")? == "prepared");
    run(&mut cluster.connect_to_database("copied")?, "vacuum analyze pg_proc")?;
    cluster.verify_volume()?;
    let failures = "select coalesce(sum(checksum_failures), 0)::int from pg_stat_database";
    ensure!(value::<i32>(&mut client, failures)? == 0, "{}", cluster.logs());
    Ok(cluster)
}

#[test]
fn postgresql_18_survives_a_failover_and_a_wiped_cache() -> Result<()> {
    if !tests::installed::postgresql(18) {
        return Ok(());
    }
    let mut cluster = survives(18, "on", &[])?;
    ensure!(cluster.sixfold(&["volume", "list", "--json"])?.contains("\"18\""));

    // A replica that is told nothing takes the version from the volume.
    cluster.wipe("writer")?;
    cluster.start("writer")?;
    let mut reader = replica(&cluster, "writer")?;
    ensure!(value::<i64>(&mut reader, "select count(*) from t")? == 1501);

    cluster.down()?;
    let port = free_port_pair()?.to_string();
    let up = |more: &str| cluster.try_sixfold(&["dev", "up", "--port", &port, more]);
    assert_refused(up("--pg-version=14")?, "15, 16, 17 and 18");
    assert_refused(up("--pg-version=15")?, "runs PostgreSQL 18");
    assert_refused(up("--set=io_method=io_uring")?, "bypass the volume");
    Ok(())
}

#[cfg(feature = "suites")]
mod full {
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use tests::cluster::{signal, wait_for_exit};

    use super::*;

    /// Runs a statement that never ends in psql 18, waits until `server` executes it, and presses Ctrl-C.
    fn cancel_in_psql(port: u16, options: &str, sql: &str, server: &mut Client) -> Result<()> {
        let to = format!(
            "host=127.0.0.1 port={port} user=postgres min_protocol_version=3.2 max_protocol_version=3.2 {options}"
        );
        let mut command = Command::new(pg_bin_of(18)?.join("psql"));
        command.args(["-Xc", sql, &to]).env("LC_ALL", "C").stdin(Stdio::null());
        let mut psql = command.stderr(Stdio::piped()).spawn()?;
        let begun = Instant::now();
        // A forwarding replica shows the writer's view, which has a replica's statements but not their wait events.
        let sleeps = "select exists (select from pg_stat_activity where wait_event = 'PgSleep' \
                      or query = 'select pg_sleep(600)' and state = 'active')";
        while !value::<bool>(server, sleeps)? && psql.try_wait()?.is_none() {
            ensure!(begun.elapsed() < PATIENCE, "`{sql}` does not start with {to}");
            std::thread::sleep(Duration::from_millis(20));
        }
        if psql.try_wait()?.is_none() {
            signal(psql.id(), libc::SIGINT);
        }
        wait_for_exit(&mut psql, PATIENCE).with_context(|| format!("`{sql}` with {to}"))?;
        let said = String::from_utf8(psql.wait_with_output()?.stderr)?;
        ensure!(said.contains("canceling statement due to user request"), "{to}: {said}");
        Ok(())
    }

    #[test]
    fn libpq_18_cancels_with_long_keys_and_uses_direct_tls_at_every_endpoint() -> Result<()> {
        const READ: &str = "select pg_sleep(600)";
        const WRITE: &str = "insert into notes select pg_sleep(600)::text";
        for no_handoff in ["false", "true"] {
            let mut options = options(18, &["--replicas=1", "--write-forwarding"])?;
            options.environment.push(("SIXFOLD_NO_HANDOFF".to_owned(), no_handoff.to_owned()));
            let cluster = Cluster::up(options)?;
            let (mut writer, mut reader) = (cluster.connect()?, replica(&cluster, "replica-1")?);
            run(&mut writer, "create table notes(note text)")?;
            catch_up(&mut writer, &mut reader)?;
            // The reader endpoint leads to the writer until the router knows the replica.
            let begun = Instant::now();
            while !value::<bool>(
                &mut connect_to(cluster.reader_port())?,
                "select pg_is_in_recovery()",
            )? {
                ensure!(begun.elapsed() < PATIENCE, "the replica gets no clients");
                std::thread::sleep(Duration::from_millis(100));
            }
            for tls in
                ["sslmode=disable", "sslmode=require", "sslmode=require sslnegotiation=direct"]
            {
                cancel_in_psql(cluster.writer_port(), tls, READ, &mut writer)?;
                cancel_in_psql(cluster.reader_port(), tls, WRITE, &mut writer)?;
                cancel_in_psql(port_of(&cluster, "replica-1")?, tls, READ, &mut reader)?;
            }
        }
        Ok(())
    }

    #[test]
    fn postgresql_16_survives() -> Result<()> {
        survives(16, "off", &[]).map(drop)
    }

    #[test]
    fn a_ledger_is_upgraded_to_and_from_postgresql_16() -> Result<()> {
        let Some(_minor) = tests::cluster::minors::upgradable_to(16)? else { return Ok(()) };
        let cluster = Cluster::up(Options::with(&["--pg-version=15"]))?;
        Ledger::create(&mut cluster.connect()?)?;
        let ledger = Ledger::start(cluster.writer_port(), 0, 2).paced();
        for major in ["16", "17"] {
            ledger.wait_for_progress(20, PATIENCE)?;
            cluster.sixfold(&["volume", "upgrade", "main", "--to", major])?;
            ensure!(
                value::<String>(&mut cluster.connect_when_ready()?, "show server_version")?
                    .starts_with(major)
            );
        }
        ledger.wait_for_progress(20, PATIENCE)?;
        ledger.stop().verify(&mut cluster.connect_when_ready()?)?;
        cluster.verify_volume().map(drop)
    }

    #[test]
    fn postgresql_17_survives_with_checksums() -> Result<()> {
        survives(17, "on", &["--data-checksums=on"]).map(drop)
    }

    #[test]
    fn postgresql_15_survives_with_checksums() -> Result<()> {
        survives(15, "on", &["--data-checksums=on"]).map(drop)
    }

    #[test]
    fn postgresql_18_survives_with_io_workers_and_no_checksums() -> Result<()> {
        survives(18, "off", &["--data-checksums=off", "--set=io_method=worker"]).map(drop)
    }

    #[test]
    fn an_hnsw_index_finds_the_same_after_a_failover_and_a_wiped_cache() -> Result<()> {
        let nearest = |client: &mut Client| {
            let sql = "select n from items order by v <-> '[0.5,0.5,0.5,0.5]' limit 20";
            run(client, "set enable_seqscan = off")?;
            tests::hard::planned(client, "Index Scan", sql)?;
            column::<i32>(client, sql)
        };
        let insert = |from: u32| {
            format!(
                "insert into items select n, array[random(), random(), random(), random()]
                 from generate_series({from}, {from} + 499) n"
            )
        };
        let cluster = Cluster::up(options(18, &["--replicas=1", "--set=autovacuum=off"])?)?;
        let mut client = cluster.connect()?;
        run(&mut client, "create extension vector; create table items(n int, v vector(4))")?;
        run(&mut client, &insert(0))?;
        run(&mut client, "create index on items using hnsw (v vector_l2_ops)")?;
        run(&mut client, &insert(500))?;
        run(&mut client, "delete from items where n % 7 = 0; vacuum items")?;
        let expected = nearest(&mut client)?;
        replica(&cluster, "replica-1")?;

        let mut client = fail_over(&cluster)?;
        same("neighbours after the failover", &nearest(&mut client)?, &expected)?;
        run(&mut client, &insert(1000))?;
        let expected = nearest(&mut client)?;
        cluster.verify_volume()?;
        let found = nearest(&mut wipe_cache(&cluster)?)?;
        ensure!(found.len() == 20, "{found:?}");
        same("neighbours on an empty disk", &found, &expected)
    }
}
