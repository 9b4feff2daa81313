//! Space can be freed at a volume's limit and at the cache's hard limit, and nothing else can grow there.

use anyhow::{Context as _, Result, bail, ensure};
use postgres::Client;
use postgres::error::SqlState;
use tests::cluster::systemd::eventually;
use tests::hard::{lose_host, run, sound, value};
use tests::{Cluster, Options};

/// A table with one row on each of so many pages.
fn pages(name: &str, count: u32) -> String {
    format!(
        "{name}(id int primary key, pad text) with (fillfactor = 10);
         insert into {0} select n, repeat('x', 700) from generate_series(1, {count}) n",
        name.rsplit(' ').next().unwrap_or(name)
    )
}

const SETUP: &str = "
    create table emptied(id int generated always as identity primary key, tags int[], wide text);
    create index on emptied using gin(tags);
    create index on emptied using hash(wide);
    create index on emptied using brin(id);
    insert into emptied(tags, wide) select array[n], (select string_agg(md5(i || '' || n), '')
        from generate_series(1, 200) i) from generate_series(1, 20) n;
    create unlogged table unlogged(id serial primary key, wide text);
    create table pending(tags int[]);
    create index on pending using gin(tags);
    insert into pending select array(select generate_series(n * 100, n * 100 + 99)) from generate_series(1, 300) n;
    create table probe(pad text);
    create table audited(n int);
    create function audit() returns trigger language plpgsql as $$ begin
        insert into probe select repeat('x', 900) from generate_series(1, 2000); return null; end $$;
    create trigger audit before truncate on audited execute function audit()";

const INSERT: &str = "insert into probe select repeat('x', 900) from generate_series(1, 100)";

fn is_refused(client: &mut Client, sql: &str) -> Result<()> {
    match client.batch_execute(sql) {
        Err(error) if error.code() == Some(&SqlState::DISK_FULL) => Ok(()),
        other => bail!("{sql}: {other:?}"),
    }
}

fn prepare(client: &mut Client) -> Result<()> {
    run(client, SETUP)?;
    run(client, &pages("create table thinned", 300))?;
    run(client, &pages("create table rewritten", 1100))
}

/// `ballast` is larger than the reserve for rewrites, and keeps the limit reached until it is dropped.
fn frees_space(client: &mut Client) -> Result<()> {
    eventually(|| is_refused(client, INSERT))?;
    is_refused(client, "vacuum full ballast")?;
    for _ in 0..3 {
        run(client, "truncate emptied, unlogged restart identity")?;
        is_refused(client, INSERT)?;
    }
    run(client, "do $$ begin truncate emptied; end $$")?;
    is_refused(client, "insert into emptied(wide) values ('x')")?;

    // No way leads from these statements to the reserve for others.
    is_refused(client, "truncate audited")?;
    is_refused(client, INSERT)?;
    is_refused(client, &format!("truncate emptied; {INSERT}"))?;
    let caught = "begin truncate missing; exception when undefined_table then end";
    is_refused(client, &format!("do $$ begin {caught}; {INSERT}; end $$"))?;
    is_refused(client, "create index on rewritten(pad)")?;

    // The first VACUUM of a table creates its visibility map, and moves a GIN index's pending entries.
    run(client, "delete from thinned where id > 10; vacuum analyze thinned, pending")?;
    let blocks: i64 = value(client, "select pg_relation_size('thinned') / 8192")?;
    ensure!(blocks == 10, "VACUUM has left {blocks} pages");
    // Together these take more than there is, so each must get back what the last has freed.
    for round in 0..4 {
        run(client, "vacuum full rewritten").with_context(|| format!("round {round}"))?;
    }
    run(client, "drop index concurrently pending_tags_idx; drop table emptied, rewritten")?;
    is_refused(client, INSERT)?;
    run(client, "drop table ballast")
}

#[test]
fn space_is_freed_at_the_volumes_limit() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--set=autovacuum=off"]))?;
    let mut client = cluster.connect()?;
    prepare(&mut client)?;
    run(&mut client, &pages("create table ballast", 5500))?;
    cluster.sixfold(&["volume", "limit", "main", "64MB"])?;
    frees_space(&mut client)?;
    // Freed space is there for the very next statement.
    run(&mut client, &pages("create table ballast", 4000))?;
    run(&mut client, &pages("create table edge", 1))?;
    let fill = "insert into edge select max(id) + n, repeat('x', 700) from edge, generate_series(1, 600) n group by n";
    for _ in 0..3 {
        eventually(|| is_refused(&mut client, fill))?;
        run(&mut client, "truncate edge; insert into edge values (0, '')")?;
    }
    cluster.verify_volume()?;
    let rows: i64 = value(&mut lose_host(&cluster)?, "select count(*) from thinned")?;
    ensure!(rows == 10, "{rows} rows");
    sound(&cluster)
}

mod full {
    use super::*;

    /// Unlogged tables are never evicted.
    #[test]
    fn space_is_freed_at_the_caches_hard_limit() -> Result<()> {
        let options = ["--set=autovacuum=off", "--cache-size=16MB", "--cache-limit=48MB"];
        let cluster = Cluster::up(Options::with(&options))?;
        let mut client = cluster.connect()?;
        prepare(&mut client)?;
        run(&mut client, &pages("create unlogged table ballast", 1))?;
        let more = "insert into ballast select (select max(id) from ballast) + n, repeat('x', 700)
                    from generate_series(1, 200) n";
        eventually(|| {
            // Refused for a while, until the other tables' pages are evicted.
            client.batch_execute(more).ok();
            let bytes: i64 = value(&mut client, "select pg_relation_size('ballast')")?;
            ensure!(bytes >= 47 << 20, "only {bytes} bytes");
            is_refused(&mut client, more)
        })?;
        frees_space(&mut client)?;
        eventually(|| run(&mut client, INSERT))?;
        sound(&cluster)
    }
}
