//! Checks every table and B-tree of a restored database server with PostgreSQL's `amcheck`.

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use backup::restore::Report;
use compute::server::process::ServerConfig;
use engine::{ScratchServer, TableChecker, TableCounts};
use postgres::Client;

/// Each relation, whether it is an index, and whether that can be compared with its table without running users' code.
const RELATIONS: &str = "
    select c.oid, i.indexrelid is not null, i.indexprs is null and i.indpred is null
    from pg_class c join pg_am a on a.oid = c.relam left join pg_index i on i.indexrelid = c.oid
    where c.relpersistence = 'p' and (a.amname = 'heap' and c.relkind in ('r', 'm', 't')
       or a.amname = 'btree' and c.relkind = 'i' and i.indisvalid and i.indisready)
    order by 2, 1";

/// The copy ignores the volume's `ALTER SYSTEM` settings, and must start whatever the original had prepared.
pub(crate) const CHECKER: TableChecker = TableChecker {
    name: "amcheck",
    json_field: "amcheck",
    options: &[
        "--ignore-alter-system",
        "--set=sixfold.temporary_server=on",
        "--set=max_logical_replication_workers=0",
        "--set=autovacuum=off",
        "--set=max_prepared_transactions=2000",
        "--set=unix_socket_permissions=0700",
    ],
};
/// These override what users have set for roles and databases.
const SESSION_SETTINGS: &str = "-c search_path=pg_catalog -c statement_timeout=0 -c lock_timeout=0 \
    -c default_transaction_read_only=off -c session_replication_role=replica -c role=none";

/// A superuser's session, through the socket.
fn connect(scratch: &ScratchServer<'_>, database: &str) -> anyhow::Result<Client> {
    let ScratchServer { dir, port, superuser } = *scratch;
    let (pg_bin, listen) = (PathBuf::new(), String::new());
    let server = ServerConfig { pg_bin, shim: None, instance: dir.to_owned(), listen, port };
    let mut config = postgres::Config::new();
    config.host_path(server.socket_directory()).port(port);
    // The default stands for the bootstrap superuser, whatever its name is.
    let user =
        if superuser == "postgres" { compute::server::session::ADMINISTRATOR } else { superuser };
    config.user(user).dbname(database).options(SESSION_SETTINGS);
    config.connect(postgres::NoTls).with_context(|| {
        format!("cannot log in to database {database} as {superuser} (--superuser)")
    })
}

/// Fails at the first corruption, naming the database and the relation.
pub(crate) fn check(
    scratch: &ScratchServer<'_>,
    report: Report<'_>,
) -> anyhow::Result<TableCounts> {
    let first = connect(scratch, "postgres");
    let mut first = first.or_else(|error| connect(scratch, "template1").map_err(|_| error))?;
    // A limit of -2 marks a database that was being dropped.
    let databases =
        "select datname::text from pg_database where datallowconn and datconnlimit <> -2";
    let databases: Vec<String> =
        first.query(databases, &[])?.iter().map(|row| row.get(0)).collect();

    // Prepared transactions hold locks, also on shared catalogs.
    let prepared =
        "select database::text, format('rollback prepared %L', gid) from pg_prepared_xacts";
    for row in first.query(prepared, &[])? {
        connect(scratch, row.get(0))?.batch_execute(row.get(1))?;
    }

    let mut counts = TableCounts::default();
    for name in databases {
        check_database(&mut connect(scratch, &name)?, &mut counts, &mut *report)
            .with_context(|| format!("amcheck of database {name}"))?;
        counts.databases += 1;
    }
    Ok(counts)
}

fn check_database(
    client: &mut Client,
    counts: &mut TableCounts,
    report: Report<'_>,
) -> anyhow::Result<()> {
    // One that is enabled always would fire for the extension. The copy is thrown away, and ALTER EVENT TRIGGER fires none.
    let triggers = "select format('alter event trigger %I disable', evtname) from pg_event_trigger";
    for row in client.query(triggers, &[])? {
        client.batch_execute(row.get(0))?;
    }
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
