//! Checks every table and B-tree of a restored database server with PostgreSQL's `amcheck`.

use anyhow::{Context as _, bail};
use backup::restore::Report;
use postgres::Client;
use serde::Serialize;

use super::scratch::Scratch;

/// Each relation, whether it is an index, and whether that can be compared with its table without running users' code.
const RELATIONS: &str = "
    select c.oid, i.indexrelid is not null, i.indexprs is null and i.indpred is null
    from pg_class c join pg_am a on a.oid = c.relam left join pg_index i on i.indexrelid = c.oid
    where c.relpersistence = 'p' and (a.amname = 'heap' and c.relkind in ('r', 'm', 't')
       or a.amname = 'btree' and c.relkind = 'i' and i.indisvalid and i.indisready)
    order by 2, 1";

/// What was checked.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Counts {
    pub databases: u64,
    pub tables: u64,
    pub indexes: u64,
}

/// Fails at the first corruption, naming the database and the relation.
pub(super) fn check(scratch: &Scratch, report: Report<'_>) -> anyhow::Result<Counts> {
    let first = scratch.connect("postgres");
    let mut first = first.or_else(|error| scratch.connect("template1").map_err(|_| error))?;
    // A limit of -2 marks a database that was being dropped.
    let databases =
        "select datname::text from pg_database where datallowconn and datconnlimit <> -2";
    let databases: Vec<String> =
        first.query(databases, &[])?.iter().map(|row| row.get(0)).collect();

    // Prepared transactions hold locks, also on shared catalogs.
    let prepared =
        "select database::text, format('rollback prepared %L', gid) from pg_prepared_xacts";
    for row in first.query(prepared, &[])? {
        scratch.connect(row.get(0))?.batch_execute(row.get(1))?;
    }

    let mut counts = Counts::default();
    for name in databases {
        check_database(&mut scratch.connect(&name)?, &mut counts, &mut *report)
            .with_context(|| format!("amcheck of database {name}"))?;
        counts.databases += 1;
    }
    Ok(counts)
}

fn check_database(
    client: &mut Client,
    counts: &mut Counts,
    report: Report<'_>,
) -> anyhow::Result<()> {
    client.batch_execute(
        "create extension if not exists amcheck schema pg_catalog; alter extension amcheck update",
    )?;
    let schema =
        "select extnamespace::regnamespace::text from pg_extension where extname = 'amcheck'";
    let schema: String = client.query_one(schema, &[])?.get(0);
    let table = client.prepare(&format!(
        "select blkno, msg from {schema}.verify_heapam($1::oid::regclass, true, true)"
    ))?;
    let index =
        client.prepare(&format!("select {schema}.bt_index_check($1::oid::regclass, $2::bool)"))?;
    let relations = client.query(RELATIONS, &[])?;
    for (done, row) in relations.iter().enumerate() {
        report("checking tables and indexes", done as u64, relations.len() as u64)?;
        let (oid, is_index, is_plain): (u32, bool, bool) = (row.get(0), row.get(1), row.get(2));
        let mut check = || -> anyhow::Result<()> {
            if is_index {
                client.execute(&index, &[&oid, &is_plain])?;
            } else if let Some(found) = client.query(&table, &[&oid])?.first() {
                bail!("block {}: {}", found.get::<_, i64>(0), found.get::<_, &str>(1));
            }
            Ok(())
        };
        if let Err(error) = check() {
            let name = client.query_one("select $1::oid::regclass::text", &[&oid]);
            let name = name.map_or(oid.to_string(), |row| row.get(0));
            return Err(error.context(format!("relation {name}")));
        }
        *(if is_index { &mut counts.indexes } else { &mut counts.tables }) += 1;
    }
    Ok(())
}
