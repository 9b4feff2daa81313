//! The other ways in which a copy comes to be, and what is not a copy.

use anyhow::{Context as _, Result, ensure};
use registry::RegionState;
use tests::cluster::regions::Regions;
use tests::cluster::{connect_to, free_port_pair};
use tests::hard::{directory_for_postgres, lose_host, value};
use tests::{Cluster, Options, Stock};

use super::{
    HAS_LAUNCHER, HAS_WORKED, PRELOAD, activation, backup_to, check_held, publisher, rewind, serve,
    subscribe, wait_for,
};
use crate::backup::assert_refused;
use crate::mysql::harness::{self as mariadb, eventually};

const HELD: &str = "inactive: workers of pg_prewarm";
const GAP: &str = "are not sent again to these subscriptions: news;";

#[test]
fn restores_are_inactive_through_a_failover_and_an_undone_rewind_is_active() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let cluster = Cluster::up(Options::with(&["--replicas=1", &backup_to(&backups)]))?;
    let mut main = cluster.connect()?;
    main.batch_execute(PRELOAD)?;
    main.batch_execute(
        "create function frozen() returns event_trigger language plpgsql as $$ begin raise 'frozen'; end $$;
         create event trigger frozen on ddl_command_start execute function frozen();
         alter event trigger frozen enable always",
    )?;
    rewind(&cluster, "first")?;
    for method in ["lazy", "eager"] {
        let said = cluster.sixfold(&[
            "restore",
            "--snapshot=first",
            "--name",
            method,
            &format!("--{method}"),
        ])?;
        assert!(said.contains(&format!("`sixfold volume activate {method}`")), "{said}");
        assert_eq!(activation(&mut serve(&cluster, method)?)?, HELD);
        cluster.sixfold(&["dev", "serve", method, "--stop"])?;
    }

    mariadb::ready(&cluster, "replica-1", "replica")?;
    cluster.sixfold(&["failover", "--target", "replica-1"])?;
    let mut replica = connect_to(mariadb::ready(&cluster, "writer", "replica")?)?;
    let mut main = cluster.connect_when_ready()?;
    check_held(&mut main)?;
    assert_eq!(
        (activation(&mut main)?, activation(&mut replica)?),
        (HELD.into(), "inactive".into())
    );
    assert!(!value::<bool>(&mut replica, HAS_WORKED)?);
    replica.batch_execute("select sixfold_activate()").expect_err("a replica");
    cluster.sixfold(&["volume", "activate", "main"])?;
    wait_for(&mut replica, HAS_WORKED)?;

    cluster.sixfold(&["snapshot", "create", "second"])?;
    cluster.sixfold(&["backup", "verify", "--volume=main"])?;
    cluster.sixfold(&["volume", "rewind", "main", "--undo"])?;
    assert_eq!(activation(&mut cluster.connect_when_ready()?)?, "active");
    Ok(())
}

#[test]
fn a_subscriber_that_returns_after_an_active_volume_is_held_and_told_what_it_misses() -> Result<()>
{
    const UNDO: [&str; 4] = ["volume", "rewind", "main", "--undo"];
    let (dir, backups) = (directory_for_postgres()?, tempfile::tempdir()?);
    let (source, mut published) = publisher(dir.path())?;
    let cluster = Cluster::up(Options::with(&[&backup_to(&backups)]))?;
    let mut main = cluster.connect()?;
    subscribe(&mut main, &source)?;
    main.batch_execute(&format!(
        "create subscription idle connection 'host=127.0.0.1 port={}' publication news with (connect = false)",
        source.port
    ))?;

    // An inactive successor has taken nothing.
    for said in [rewind(&cluster, "first")?, cluster.sixfold(&["status"])?] {
        assert!(said.contains(GAP), "{said}");
    }
    published.batch_execute("insert into news values (2)")?;
    cluster.sixfold(&UNDO)?;
    wait_for(&mut cluster.connect_when_ready()?, "select count(*) = 2 from news")?;

    rewind(&cluster, "second")?;
    let activated = cluster.try_sixfold(&["volume", "activate", "main"])?;
    assert!(String::from_utf8_lossy(&activated.stderr).contains(GAP), "{activated:?}");
    assert!(activated.stdout.ends_with(b"started: subscription news\n"), "{activated:?}");
    published.batch_execute("insert into news values (3)")?;
    wait_for(&mut cluster.connect_when_ready()?, "select count(*) = 3 from news")?;
    let said = cluster.sixfold(&UNDO)?;
    assert!(said.contains("is an inactive copy") && said.contains(GAP), "{said}");
    let mut main = lose_host(&cluster)?;
    assert_eq!(activation(&mut main)?, "inactive: subscription idle (disabled), subscription news");

    // The manual's recipe.
    main.batch_execute("drop subscription news")?;
    main.batch_execute("truncate news")?;
    main.batch_execute(&format!(
        "create subscription news connection 'host=127.0.0.1 port={} user=postgres' publication news with (enabled = false)",
        source.port
    ))?;
    let said = cluster.sixfold(&["volume", "activate", "main"])?;
    assert!(said.contains("started: nothing"), "it was enabled at the check: {said}");
    main.batch_execute("alter subscription news enable")?;
    wait_for(&mut main, "select count(*) = 3 from news")?;
    assert_eq!(activation(&mut lose_host(&cluster)?)?, "active");
    Ok(())
}

#[test]
fn a_change_of_the_primary_region_names_its_slots_and_subscriptions() -> Result<()> {
    const EAST: usize = 0;
    const WEST: usize = 1;
    let dir = directory_for_postgres()?;
    let (source, mut published) = publisher(dir.path())?;
    let regions = Regions::up(&["east", "west"], Options::with(&["--set=wal_level=logical"]))?;
    let mut east = regions.writer(EAST)?;
    east.batch_execute("select pg_create_logical_replication_slot('feed', 'test_decoding')")?;
    subscribe(&mut east, &source)?;
    regions.wait_for_replica(WEST, "select count(*) from news", "1")?;
    regions.wait_until_current(WEST, 1)?;

    let switched = regions.cluster.try_sixfold(&["global", "switchover", "--to", "west"])?;
    for (said, tense) in [(&switched.stderr, "will be"), (&switched.stdout, "are")] {
        let warning = format!("slots {tense} lost: feed;");
        assert!(String::from_utf8_lossy(said).contains(&warning), "{switched:?}");
    }
    published.batch_execute("insert into news values (2)")?;
    regions.wait_for_replica(EAST, "select count(*) from news", "2")?;
    regions.wait_until_current(EAST, 2)?;

    regions.cluster.kill("west", "KILL")?;
    let failover = ["global", "failover", "--to", "east"];
    assert_refused(regions.cluster.try_sixfold(&failover)?, "not sent again to any subscriptions");
    let said = regions.cluster.sixfold(&[&failover[..], &["--allow-data-loss"]].concat())?;
    assert!(said.contains(GAP), "{said}");
    let status = "select wal_status from pg_replication_slots";
    assert_eq!(value::<String>(&mut regions.writer(EAST)?, status)?, "lost");
    Ok(())
}

#[test]
fn subscriptions_that_a_setting_has_paused_are_not_reported_as_started() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    cluster.connect()?.batch_execute("alter system set max_logical_replication_workers = 0")?;
    let mut main = lose_host(&cluster)?;
    let step = "ALTER SYSTEM RESET max_logical_replication_workers";
    assert_refused(cluster.try_sixfold(&["volume", "activate", "main"])?, step);
    main.batch_execute(step)?;
    wait_for(&mut lose_host(&cluster)?, HAS_LAUNCHER)?;
    cluster.sixfold(&["volume", "activate", "main"])?;

    cluster.connect()?.batch_execute("alter system set max_worker_processes = 1")?;
    lose_host(&cluster)?;
    let refused = cluster.try_sixfold(&["volume", "activate", "main"])?;
    assert_refused(refused, "max_worker_processes is 1");

    cluster.sixfold(&["cluster", "create", "shop", "--set=max_logical_replication_workers=0"])?;
    assert_refused(cluster.try_sixfold(&["volume", "activate", "shop"])?, "origin: parameter");
    Ok(())
}

#[test]
fn subscriptions_are_named_whatever_the_encodings_of_their_databases() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    let databases = [
        ("latin", "LATIN1", "'caf' || chr(233)"),
        ("japanese", "EUC_JP", "'注文'"),
        ("raw", "SQL_ASCII", r"E'raw\xff'"),
    ];
    for (database, encoding, name) in databases {
        cluster.connect()?.batch_execute(&format!(
            "create database {database} template template0 encoding '{encoding}' locale 'C'"
        ))?;
        cluster.connect_to_database(database)?.batch_execute(&format!(
            "set client_min_messages = error; -- The warning's context has the name.
             do $$ begin execute format('create subscription %I connection ''host=127.0.0.1'' publication news
                 with (connect = false, slot_name = none)', {name}); end $$"
        ))?;
    }
    cluster.sixfold(&["volume", "clone", "main", "copy"])?;
    let port = free_port_pair()?;
    cluster.sixfold(&["dev", "serve", "copy", "--port", &port.to_string()])?;
    let said = cluster.sixfold(&["volume", "show", "copy"])?;
    let held = r"held: subscription café (disabled), subscription raw\xff (disabled), subscription 注文 (disabled);";
    assert!(said.contains(held), "{said}");
    for (database, ..) in databases {
        let url = format!("postgres://postgres@127.0.0.1:{port}/{database}");
        let said = activation(&mut postgres::Client::connect(&url, postgres::NoTls)?)?;
        assert!(said.starts_with(r"inactive: subscription caf\u{e9} (disabled), "), "{said}");
    }
    Ok(())
}

#[test]
fn an_import_and_an_export_are_copies_and_an_upgrade_keeps_the_state() -> Result<()> {
    if !tests::installed::postgresql(17) {
        return Ok(());
    }
    let Some(_minor) = tests::cluster::minors::upgradable_to(18)? else { return Ok(()) };
    let (dir, subscriber_dir) = (directory_for_postgres()?, directory_for_postgres()?);
    let (source, _) = publisher(dir.path())?;
    let subscriber = Stock::start(subscriber_dir.path(), &[])?;
    let mut client = connect_to(subscriber.port)?;
    subscribe(&mut client, &source)?;
    client.batch_execute(PRELOAD)?;
    let major: u32 = value::<String>(&mut client, "show server_version_num")?[..2].parse()?;
    let subscriber = subscriber.restart(subscriber_dir.path())?;
    let cluster = Cluster::up(Options::default())?;
    let from = format!("postgres://postgres@127.0.0.1:{}", subscriber.port);
    let said = cluster.sixfold(&["import", "--from", &from, "--replace", "--cutover"])?;
    assert!(said.contains("`sixfold volume activate main`"), "{said}");
    let held = "inactive: subscription news, workers of pg_prewarm";
    // The writer installs the SQL functions in the background.
    assert_eq!(eventually(|| activation(&mut cluster.connect()?))?, held);

    let exported = directory_for_postgres()?;
    cluster.sixfold(&["export", "--to", &exported.path().join("data").to_string_lossy()])?;
    std::fs::write(exported.path().join("data/pg_hba.conf"), "host all all 127.0.0.1/32 trust\n")?;
    let stock = Stock::adopt(exported.path())?;
    let limits = "select current_setting('max_worker_processes') || current_setting('max_logical_replication_workers')";
    assert_eq!(value::<String>(&mut connect_to(stock.port)?, limits)?, "00");

    for to in [17, 18].into_iter().filter(|to| *to > major) {
        cluster.sixfold(&["volume", "upgrade", "main", &format!("--to={to}")])?;
        let mut main = cluster.connect_when_ready()?;
        check_held(&mut main)?;
        assert_eq!(eventually(|| activation(&mut main))?, held);
        cluster.sixfold(&["volume", "activate", "main"])?;
        wait_for(&mut main, HAS_WORKED)?;
        if to == 17 {
            cluster.sixfold(&["volume", "upgrade", "main", "--to=18"])?;
            wait_for(&mut cluster.connect_when_ready()?, HAS_LAUNCHER)?;
            // Back to the inactive import.
            cluster.sixfold(&["volume", "rewind", "main", "--undo", "main.before-2"])?;
        }
    }
    Ok(())
}

#[test]
fn a_promoted_region_is_active_and_what_leaves_a_global_database_is_not() -> Result<()> {
    const EAST: usize = 0;
    const WEST: usize = 1;
    let options = Options::with(&["--set=shared_preload_libraries=pg_prewarm"]);
    let regions = Regions::up(&["east", "west"], options)?;
    regions.writer(EAST)?.batch_execute("create table notes as select 1 n")?;
    regions.wait_for_replica(WEST, "select count(*) from notes", "1")?;
    regions.wait_until_current(WEST, 1)?;
    regions.global(&["switchover", "--to", "west"])?;
    assert_eq!(activation(&mut regions.writer(WEST)?)?, "active");
    regions.wait_until_current(EAST, 2)?;
    assert_refused(regions.try_sixfold(EAST, &["volume", "activate", "main"])?, "in region west");

    // West is lost, removed while it is away, and comes back with its own stamp.
    regions.cluster.kill("west", "KILL")?;
    regions.global(&["failover", "--to", "east", "--allow-data-loss"])?;
    assert_eq!(activation(&mut regions.writer(EAST)?)?, "active");
    regions.global(&["remove-region", "west"])?;
    regions.cluster.start("west")?;
    regions.wait_for("west is an inactive copy", || {
        let control = regions.control(WEST)?;
        let volume = control.volumes()?.into_iter().find(|volume| volume.name == "main");
        let view = control.activation(volume.context("no volume")?.id)?;
        let held = view.reported.as_ref().map(|reported| reported.held.join(", "));
        ensure!(held.as_deref() == Some("workers of pg_prewarm"), "{view:?}");
        Ok(Some(()))
    })?;
    let activated = regions.try_sixfold(WEST, &["volume", "activate", "main"])?;
    ensure!(activated.status.success(), "{activated:?}");

    // Otherwise its writer would forget the removal, and take it for a new one once this global database has ended.
    let created = regions.try_sixfold(WEST, &["global", "create", "again", "--region=west"])?;
    ensure!(created.status.success(), "{created:?}");
    let control = regions.control(WEST)?;
    let volume = control.volumes()?.into_iter().find(|volume| volume.name == "main");
    assert!(control.activation(volume.context("no volume")?.id)?.ended_membership.is_some());

    assert_eq!(regions.own(EAST)?.state, RegionState::Primary);
    assert_eq!(activation(&mut lose_host(&regions.cluster)?)?, "active");
    Ok(())
}

#[test]
fn a_mariadb_copy_runs_no_event_and_follows_no_primary_until_it_is_activated() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let Some(cluster) = mariadb::up(&[&backup_to(&backups), "--set=event_scheduler=ON"], &[])?
    else {
        return Ok(());
    };
    let running = |session: &mut mariadb::Session| -> Result<String> {
        let status = session.query("SHOW SLAVE STATUS")?;
        let follows = status.get("Slave_SQL_Running").unwrap_or("-");
        Ok(format!("{} {follows}", mariadb::value(session, "SELECT @@event_scheduler")?))
    };
    let port = cluster.writer_port();
    rewind(&cluster, "plain")?;
    let mut main = mariadb::connect(port)?;
    assert_eq!(running(&mut main)?, "ON -");
    main.query(&format!(
        "CREATE DATABASE shop; CREATE EVENT shop.pay ON SCHEDULE EVERY 1 HOUR DO DO 0;
         CREATE EVENT shop.tick ON SCHEDULE EVERY 1 HOUR DISABLE DO DO 0;
         CREATE USER plain; GRANT EXECUTE ON *.* TO plain;
         CHANGE MASTER TO master_host = '127.0.0.1', master_port = {}, master_user = 'copy'; START SLAVE",
        free_port_pair()?
    ))?;
    let said = rewind(&cluster, "busy")?;
    assert!(
        said.contains("held: replication, event shop.pay, event shop.tick (disabled);"),
        "{said}"
    );
    cluster.sixfold(&["volume", "clone", "main", "second"])?;
    cluster.sixfold(&["volume", "clone", "main", "third"])?;
    mariadb::crash(&cluster, "writer")?;
    let mut main = mariadb::connect(port)?;
    assert_eq!(running(&mut main)?, "OFF No");
    let call = "CALL mysql.sixfold_activate()";
    assert!(mariadb::refusal(&mut mariadb::login(port, "plain", "")?, call)?.contains("SUPER"));
    main.query(call)?;
    assert_eq!(running(&mut main)?, "ON Yes");
    mariadb::crash(&cluster, "writer")?;
    assert_eq!(running(&mut mariadb::connect(port)?)?, "ON Yes");

    let port = free_port_pair()?;
    cluster.sixfold(&["dev", "serve", "second", "--port", &port.to_string()])?;
    let mut second = mariadb::connect(port)?;
    assert_eq!(running(&mut second)?, "OFF No");
    let said = cluster.sixfold(&["volume", "activate", "second"])?;
    assert!(said.trim_end().ends_with("started: replication, event shop.pay"), "{said}");
    assert_eq!(running(&mut second)?, "ON Yes");

    // A cluster has only its own parameters.
    let activate = ["volume", "activate", "third"];
    cluster.sixfold(&["cluster", "create", "third", "--existing-volume"])?;
    assert_refused(cluster.try_sixfold(&activate)?, "event_scheduler is off");
    cluster.sixfold(&["cluster", "reboot", "third", "third-1"])?;
    assert_refused(cluster.try_sixfold(&activate)?, "event_scheduler is off");
    cluster.sixfold(&["cluster", "modify", "third", "--set=event_scheduler=ON"])?;
    cluster.sixfold(&["cluster", "reboot", "third", "third-1"])?;
    eventually(|| cluster.sixfold(&activate)).map(drop)
}
