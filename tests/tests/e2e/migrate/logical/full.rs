//! What only `make test-full` runs: pgvector, the refusals, and what blocks or interrupts a cutover.

use std::process::Output;

use anyhow::Context as _;
use tests::cluster::minors;

use super::*;

const ONE_TABLE: &str = "set role app; create table t (n int primary key, v text); insert into t select n, 'v' from generate_series(1, 100) n;
    create table log (line text); insert into log values ('one'); select lo_from_bytea(77, 'first')";

fn import(cluster: &Cluster, source: &Source, more: &[&str]) -> Result<Output> {
    cluster.try_sixfold(&[&["import", "--from", &source.url(), "--volume", "shop"], more].concat())
}

fn follow(cluster: &Cluster, source: &Source) -> Result<Running> {
    let arguments =
        ["import", "--logical", "--from", &source.url(), "--volume", "shop", "--ignore=identities"];
    let mut follower = Running::start(cluster, &arguments)?;
    follower.wait_for("caught up").map(|()| follower)
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn has_volume(cluster: &Cluster, name: &str) -> Result<bool> {
    Ok(cluster.sixfold(&["volume", "list", "--json"])?.contains(&format!("\"{name}")))
}

#[test]
fn pgvector_comes_from_16_to_17() -> Result<()> {
    let source = {
        let _programs = minors::of_major(16)?;
        Source::varied()?
    };
    source.run(
        "shop",
        "create extension vector; set role app; create table items (n int primary key, v vector(3));
         insert into items select n, array[sin(n), cos(n), n % 7] from generate_series(1, 300) n;
         create index on items using hnsw (v vector_l2_ops)",
    )?;
    let cluster = import_varied(&source, 17)?;
    let nearest = "select n from items order by v <-> '[0.84,0.54,1]' limit 1";
    assert_eq!(value::<i32>(&mut connect(cluster.port(), "shop")?, nearest)?, 1);
    Ok(())
}

#[test]
fn the_check_names_everything_at_once_and_changes_nothing() -> Result<()> {
    let Some(_minor) = minors::upgradable_to(18)? else { return Ok(()) };
    let (source, cluster) = (Source::start()?, Cluster::up(Options::default())?);
    source.run(
        "shop",
        "create role stranger; create table foreign_owned (n int primary key); alter table foreign_owned owner to stranger;
         create extension hstore; update pg_extension set extname = 'absent' where extname = 'hstore';
         create extension citext; update pg_extension set extname = 'aws_commons' where extname = 'citext';
         create sequence private; alter role master set statement_timeout = '1h';
         set role app; create table keyless (n int); create unlogged table fleeting (n int);
         create table hidden (n int primary key); alter table hidden enable row level security, force row level security",
    )?;
    source.run("bénch mark", "set role app; create table documents (body json); alter table documents replica identity full")?;
    for more in [&["--logical", "--check"][..], &["--logical"]] {
        let output = import(&cluster, &source, more)?;
        let said = said(&output);
        let names = [
            "GRANT \"stranger\" TO",
            "absent",
            "aws_commons",
            "public.private",
            "statement_timeout",
            "public.keyless",
            "public.fleeting",
            "public.hidden",
            "public.documents",
            "have REPLICA IDENTITY FULL, but",
            "give them passwords after the cutover: analyst",
        ];
        assert!(!output.status.success() && names.iter().all(|name| said.contains(name)), "{said}");
        assert!(source.leftovers()? == 0 && !has_volume(&cluster, "shop")?);
    }
    source.run(
        "shop",
        "grant stranger to master; drop sequence private; drop table hidden; alter role master reset all;
         create view outdated as select n, stats_reset from keyless, pg_stat_bgwriter where buffers_backend > 0",
    )?;
    let ignoring = ["--logical", "--check", "--ignore=identities,extensions"];
    assert!(import(&cluster, &source, &ignoring)?.status.success());
    assert_refused(
        import(&cluster, &source, &[&ignoring[..], &["--engine-version=18"]].concat())?,
        "buffers_backend",
    );
    source.run("shop", "alter role master noreplication")?;
    assert_refused(import(&cluster, &source, &ignoring)?, "GRANT rds_replication");
    Ok(())
}

#[test]
fn ddl_a_changed_large_object_and_a_missed_update_each_block_the_cutover_by_name() -> Result<()> {
    let (source, cluster) = (Source::start()?, Cluster::up(Options::default())?);
    source.run("shop", ONE_TABLE)?;
    let follower = follow(&cluster, &source)?;
    let cutover = || import(&cluster, &source, &["--cutover"]);
    for (ddl, name, undo) in [
        (
            "set role app; create table more (n int)",
            "table public.more (created)",
            "drop table more",
        ),
        (
            "alter table t alter v set default 'x'",
            "table public.t (changed)",
            "alter table t alter v drop default",
        ),
        ("create index later on t (v)", "index public.later (created)", "drop index later"),
        (
            "grant select on t to analyst",
            "grants on table public.t",
            "revoke select on t from analyst",
        ),
        ("grant rds_superuser to app", "role app (changed)", "revoke rds_superuser from app"),
    ] {
        source.run("shop", ddl)?;
        assert_refused(cutover()?, name);
        source.run("shop", undo)?;
    }
    let mut open = connect(source.port, "shop")?;
    open.batch_execute("begin; insert into t values (0)")?;
    assert_refused(cutover()?, "written and not ended");
    open.batch_execute("commit")?;

    // The source's updates go on, although the table has no replica identity.
    source.run("shop", "update log set line = 'two'; select lo_put(77, 0, 'F'); select lo_from_bytea(78, 'x'); alter large object 78 owner to app")?;
    source.run(
        "shop",
        "alter database shop set default_transaction_read_only = on; alter role app nologin",
    )?;
    assert_refused(cutover()?, "large object 77 in database shop, large object 78");
    let refusal = said(&cutover()?);
    assert!(refusal.contains("table public.log (other values)"), "{refusal}");
    assert!(!refusal.contains("public.t "), "{refusal}");
    a_large_object_changes_after_its_comparison(&cluster, &source)?;
    let port = tests::cluster::free_port_pair()?;
    let output = import(&cluster, &source, &["--cutover", "--port", &port.to_string()])?;
    assert!(output.status.success(), "{}\n{:?}", said(&output), follower.finish());
    follower.finish()?;
    let facts = "select concat_ws(' ', (table log), convert_from(lo_get(77), 'UTF8'), (select count(*) from t),
        current_setting('default_transaction_read_only'), (select rolcanlogin from pg_roles where rolname = 'app'))";
    assert_eq!(value::<String>(&mut connect(port, "shop")?, facts)?, "two First 101 off t");
    assert_eq!(source.leftovers()?, 0);
    Ok(())
}

fn a_large_object_changes_after_its_comparison(cluster: &Cluster, source: &Source) -> Result<()> {
    let mut late = Running::start(
        cluster,
        &["import", "--from", &source.url(), "--volume", "shop", "--cutover"],
    )?;
    late.wait_for("finishing the copy")?;
    tests::cluster::signal(late.pid(), libc::SIGSTOP);
    source.run("shop", "begin read write; select lo_put(78, 0, 'y'); commit")?;
    tests::cluster::signal(late.pid(), libc::SIGCONT);
    let refusal = late.finish().err().context("it has cut over")?.to_string();
    assert!(refusal.contains("large object 78"), "{refusal}");
    Ok(())
}

#[test]
fn a_cancellation_leaves_nothing_whether_or_not_a_command_follows() -> Result<()> {
    let (mut source, cluster) = (Source::start()?, Cluster::up(Options::default())?);
    source.run("shop", ONE_TABLE)?;
    let is_clean =
        |source: &Source| anyhow::Ok(source.leftovers()? == 0 && !has_volume(&cluster, "shop")?);
    let follower = follow(&cluster, &source)?;
    let listed = cluster.sixfold(&["operation", "list"])?;
    assert!(listed.contains("follow the source") && !listed.contains("following the"), "{listed}");
    cluster.sixfold(&["operation", "cancel", "shop"])?;
    assert!(follower.finish().is_err() && is_clean(&source)?);

    let mut follower = follow(&cluster, &source)?;
    source.run("shop", "alter role master nologin")?;
    source.server = Some(source.server.take().context("running")?.restart(source.dir.path())?);
    follower.wait_for("no connection to the source")?;
    source.run("shop", "select pg_drop_replication_slot(slot_name) from pg_replication_slots; alter role master login")?;
    follower.wait_for("has lost replication slot")?;
    let other = ["import", "--from", "mysql://admin@127.0.0.1:1", "--volume", "shop", "--cancel"];
    assert_refused(cluster.try_sixfold(&other)?, "unfinished import into");
    assert!(source.leftovers()? > 0 && has_volume(&cluster, "shop")?);
    assert!(import(&cluster, &source, &["--cancel"])?.status.success() && is_clean(&source)?);

    let follower = follow(&cluster, &source)?;
    assert!(import(&cluster, &source, &["--logical", "--cancel"])?.status.success());
    assert!(follower.finish().is_err() && is_clean(&source)?);
    Ok(())
}

#[test]
fn kills_at_every_stage_lose_nothing() -> Result<()> {
    let (source, cluster) = (Source::varied()?, Cluster::up(Options::default())?);
    let url = source.url();
    let arguments = ["import", "--logical", "--from", &url, "--replace", "--cutover"];
    let stages = ["starting PostgreSQL", "are copied", "comparing the copy"];
    for (number, stage) in stages.into_iter().enumerate() {
        Running::start(&cluster, &arguments)?.kill_after(stage)?;
        source.run("shop", &format!("insert into people (name) values ('after kill {number}')"))?;
    }
    let mut finishing = Running::start(&cluster, &arguments)?;
    finishing.wait_for("comparing the copy")?;
    finishing.kill_after("cannot be read")?;
    source.run("shop", LATER)?;
    cluster.sixfold(&arguments)?;
    cluster.connect_when_ready()?;
    assert_eq!(source.leftovers()?, 0);
    let major: i32 = value(
        &mut connect(source.port, "shop")?,
        "select current_setting('server_version_num')::int / 10000",
    )?;
    ensure_equal_dumps(major.try_into()?, [source.port, cluster.port()], &["shop", "bénch mark"])
}
