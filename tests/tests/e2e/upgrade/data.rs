//! What the release writes, and how the current build shows that all of it is there.

use anyhow::{Result, ensure};
use postgres::Client;
use tests::hard::value;

use super::{Cluster, NODES, list, refused};

/// What the writer must be started with.
pub const SETTING: &str = "max_prepared_transactions=2";

/// The rows of `accounts` after all statements, computed without it.
const EXPECTED: &str = "
    select n as id, case when n % 10 = 0 then n + 1 else n end as balance,
           repeat(chr(97 + n % 26), 400) as note, array[n % 7, n % 11] as tags
    from generate_series(1, 12000) n where n % 100 <> 1";

const STATEMENTS: [&str; 10] = [
    "create table accounts(id serial primary key, balance int, note text, tags int[])",
    "create index on accounts using gin(tags)",
    "insert into accounts(balance, note, tags)
     select n, repeat(chr(97 + n % 26), 400), array[n % 7, n % 11] from generate_series(1, 12000) n",
    "delete from accounts where id % 100 = 1",
    "vacuum accounts",
    "create table documents as select repeat('sixfold', 100000) as body",
    "alter system set work_mem = '7MB'",
    "checkpoint",
    "begin; create table prepared as select 42 as n; prepare transaction 'across the upgrade'",
    "update accounts set balance = balance + 1 where id % 10 = 0",
];

/// Fills a new cluster and leaves a transaction open in `client`, for the crash that is to follow.
pub fn write(cluster: &impl Cluster, client: &mut Client) -> Result<()> {
    cluster.sixfold("volume create spare --group-size 8MB --limit 64MB")?;
    cluster.sixfold("volume create deleted")?;
    cluster.sixfold("volume delete deleted")?;
    STATEMENTS.iter().try_for_each(|sql| client.batch_execute(sql))?;
    client.batch_execute("begin; delete from accounts where id < 50")?;
    cluster.sixfold("node wait")?;
    let groups = list(&cluster.json("status")?["groups"]).len();
    ensure!(groups >= 3, "only {groups} groups");
    cluster.wait_for("status", "every node has page files and unflushed log", |_| {
        let has = |node, name| cluster.metric(node, name).is_ok_and(|value| value > 0.0);
        let both = |node| {
            has(node, "sixfold_node_page_files") && has(node, "sixfold_node_unflushed_bytes")
        };
        NODES.into_iter().all(both)
    })?;
    Ok(())
}

/// Checks the database that [`write`] has left with 0.1.0, or a copy of it.
pub fn check_database(client: &mut Client) -> Result<()> {
    let search: String = value(client, "show default_text_search_config")?;
    ensure!(search == "pg_catalog.simple", "an existing volume now searches with {search}");
    check_rows(client)
}

/// The part of that which holds for every release.
pub fn check_rows(client: &mut Client) -> Result<()> {
    let differing = format!(
        "with expected as ({EXPECTED})
         select count(*) from ((table accounts except all table expected)
                               union all (table expected except all table accounts)) rows"
    );
    ensure!(value::<i64>(client, &differing)? == 0, "rows differ");
    ensure!(value::<bool>(client, "select body = repeat('sixfold', 100000) from documents")?);
    ensure!(value::<String>(client, "show work_mem")? == "7MB");
    client.batch_execute("commit prepared 'across the upgrade'")?;
    ensure!(value::<i32>(client, "select n from prepared")? == 42);
    let by_index = format!(
        "select (select count(*) from accounts where tags @> '{{3}}')
              = (select count(*) from ({EXPECTED}) expected where tags @> '{{3}}')"
    );
    client.batch_execute("set jit = off; set enable_seqscan = off")?;
    ensure!(value::<bool>(client, &by_index)?, "the GIN index differs");
    amcheck(client)?;
    ensure!(value::<i32>(client, "insert into accounts default values returning id")? > 12000);
    Ok(())
}

/// Checks a cluster that was written by [`write`], crashed, and has just been started.
pub fn check(cluster: &impl Cluster, client: &mut Client) -> Result<()> {
    check_database(client)?;
    check_cluster(cluster)
}

/// The same without its database.
pub fn check_cluster(cluster: &impl Cluster) -> Result<()> {
    ensure!(cluster.json("volume show spare")?["volume"]["limit_bytes"] == 64 << 20);
    refused(cluster.sixfold("volume show deleted"), "volume deleted does not exist")?;
    check_nodes(cluster)
}

/// Checks that no node found damage or had to be repaired.
pub fn check_nodes(cluster: &impl Cluster) -> Result<()> {
    cluster.sixfold("node wait")?;
    cluster.sixfold("segment verify")?;
    // Each node's own files were good: peers must not have hidden a fault by repairing it.
    for node in NODES {
        for name in ["sixfold_node_hydrations_total", "sixfold_node_damage_found"] {
            ensure!(cluster.metric(node, name)? < 1.0, "{name} of {node}\n{}", cluster.logs());
        }
        let log = std::fs::read_to_string(cluster.log_dir().join(format!("{node}.log")))?;
        ensure!(log.contains("segment opened") && !log.contains("damaged"), "{node}: {log}");
    }
    Ok(())
}

/// Checks every table and B-tree of the database, the catalogs included.
pub fn amcheck(client: &mut Client) -> Result<()> {
    client.batch_execute(
        "create extension amcheck;
         select bt_index_check(c.oid, true) from pg_class c join pg_am a on a.oid = c.relam
         where a.amname = 'btree' and c.relkind = 'i'",
    )?;
    let corrupt =
        "select count(*) from pg_class c, verify_heapam(c.oid) where relkind in ('r', 't')";
    ensure!(value::<i64>(client, corrupt)? == 0);
    Ok(())
}
