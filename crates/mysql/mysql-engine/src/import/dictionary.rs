//! What MySQL keeps outside its users' tables: accounts and other system tables, routines, events and spatial reference
//! systems. The copy's are made equal to the source's after the snapshot, and again in every cutover.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use mysql::compare::{Chunk, Origin, Sql as _, Table, fields, quoted};
use mysql::programs::Programs;
use mywire::{identifier, quote};

use super::definitions::{self, Written};
use super::dump::{self, Loader};
use super::local::connect_to_copy;
use super::remote::{Remote, Wait};
use super::rows::{self, Load};
use super::tables::{Session, SystemTable, listed};
use super::{checks, settings};

/// The users' routines and events: the kind, the database, the name, and a digest of everything that defines one.
const PROGRAMS: [&str; 2] = [
    "SELECT routine_type, routine_schema, routine_name, SHA2(REPLACE(CONCAT_WS(',', SHA2(REGEXP_REPLACE(routine_definition, '[;[:space:]]+$', ''), 256), definer, \
     security_type, sql_mode, is_deterministic, sql_data_access, routine_comment, character_set_client, collation_connection, \
     database_collation, (SELECT GROUP_CONCAT(CONCAT_WS(' ', parameter_mode, parameter_name, dtd_identifier, \
     given.collation_name) ORDER BY ordinal_position) FROM information_schema.parameters given \
     WHERE specific_schema = routine_schema AND given.specific_name = routine_name \
     AND given.routine_type = routines.routine_type)), 'utf8mb3', 'utf8'), 256) \
     FROM information_schema.routines WHERE routine_schema <> 'sys' AND NOT (routine_schema = 'mysql' \
     AND (routine_name RLIKE '^(rds|sixfold)_' OR definer LIKE 'rdsadmin@%'))",
    "SELECT 'EVENT', event_schema, event_name, SHA2(REPLACE(CONCAT_WS(',', SHA2(REGEXP_REPLACE(event_definition, '[;[:space:]]+$', ''), 256), definer, sql_mode, \
     time_zone, execute_at, interval_value, interval_field, starts, ends, REPLACE(status, 'SLAVESIDE', 'REPLICA_SIDE'), \
     on_completion, event_comment, character_set_client, collation_connection, database_collation), 'utf8mb3', 'utf8'), 256) \
     FROM information_schema.events WHERE event_schema <> 'sys' \
     AND NOT (event_schema = 'mysql' AND definer LIKE 'rdsadmin@%')",
];

/// A series, a privilege that it has split off from an older one, and a query for the accounts that have the older one.
const SPLIT_PRIVILEGES: [((u32, u32), &str, &str); 6] = [
    (
        (8, 2),
        "SET_ANY_DEFINER",
        "USER, HOST, WITH_GRANT_OPTION FROM mysql.global_grants WHERE PRIV = 'SET_USER_ID'",
    ),
    (
        (8, 2),
        "ALLOW_NONEXISTENT_DEFINER",
        "USER, HOST, WITH_GRANT_OPTION FROM mysql.global_grants WHERE PRIV = 'SET_USER_ID'",
    ),
    (
        (8, 3),
        "TRANSACTION_GTID_TAG",
        "USER, HOST, WITH_GRANT_OPTION FROM mysql.global_grants WHERE PRIV = 'BINLOG_ADMIN'",
    ),
    ((8, 4), "FLUSH_PRIVILEGES", "User, Host, Grant_priv FROM mysql.user WHERE Reload_priv = 'Y'"),
    (
        (8, 4),
        "OPTIMIZE_LOCAL_TABLE",
        "USER, HOST, WITH_GRANT_OPTION FROM mysql.global_grants WHERE PRIV = 'SYSTEM_USER'",
    ),
    (
        (9, 2),
        "CREATE_SPATIAL_REFERENCE_SYSTEM",
        "User, Host, Grant_priv FROM mysql.user WHERE Super_priv = 'Y'",
    ),
];

/// A kind such as `PROCEDURE`, a database and a name.
type ProgramName = [String; 3];

/// Defines the reference systems that only the source has.
pub(super) fn define_reference_systems(
    source: &mut Remote,
    dir: &Path,
    load: Load<'_>,
) -> Result<()> {
    const FROM: &str = "FROM information_schema.st_spatial_reference_systems";
    let all = format!("SELECT srs_id {FROM}");
    let known = BTreeSet::from_iter(connect_to_copy(dir)?.rows(&all)?.concat());
    for id in source.column(&all)?.into_iter().filter(|id| !known.contains(id)) {
        let create = source.value(&format!(
            "CONCAT('CREATE SPATIAL REFERENCE SYSTEM ', srs_id, ' NAME ', QUOTE(srs_name), ' DEFINITION ', QUOTE(definition), \
             IF(organization IS NULL, '', CONCAT(' ORGANIZATION ', QUOTE(organization), ' IDENTIFIED BY ', \
             organization_coordsys_id)), IF(description IS NULL, '', CONCAT(' DESCRIPTION ', QUOTE(description))), ';') \
             {FROM} WHERE srs_id = {id}"
        ))?;
        load(create.as_bytes())?;
    }
    Ok(())
}

fn with_loader(
    (programs, dir, wait): (&Programs, &Path, Wait<'_>),
    work: impl FnOnce(Load<'_>) -> Result<()>,
) -> Result<()> {
    let mut loader = Loader::start(programs, dir, wait)?;
    work(&mut |line| loader.load(line))?;
    loader.finish()?;
    dump::drop_account(dir)
}

/// An event may name a time zone, and creating or dropping a routine changes grants. So the tables come first and last.
pub(super) fn synchronize(
    source: &mut Remote,
    programs: &Programs,
    dir: &Path,
    wait: Wait<'_>,
) -> Result<()> {
    let copy = (programs, dir, wait);
    synchronize_tables(source, copy)?;
    if synchronize_programs(source, copy)? {
        synchronize_tables(source, copy)?;
    }
    Ok(())
}

/// The same for a source whose writes have stopped. Fails unless the copy then has all that the source has.
pub(super) fn synchronize_finally(
    source: &mut Remote,
    programs: &Programs,
    dir: &Path,
    wait: Wait<'_>,
) -> Result<()> {
    let mut local = connect_to_copy(dir)?;
    settings::check_logins(source, programs.series())?;
    synchronize(source, programs, dir, wait)?;
    let mut different: Vec<_> =
        differing_tables(source, dir)?.iter().map(|(table, _)| quoted(&table.name)).collect();
    let (theirs, ours) = (list_programs(source)?, list_programs(&mut local)?);
    different.extend(
        differing_programs(&theirs, &ours)
            .map(|[kind, database, name]| format!("{} {database}.{name}", kind.to_lowercase())),
    );
    ensure!(
        different.is_empty(),
        "the copy differs from the source in {}, also after that was copied again; make sure that nothing changes it, \
         or drop it on the source, and cut over again",
        listed(&different)
    );
    grant_split_privileges(source, programs, dir)
}

/// Each has only the columns that both servers store. Aurora may have more, for privileges of its own.
fn differing_tables(source: &mut Remote, dir: &Path) -> Result<Vec<(Table, &'static SystemTable)>> {
    let (mut local, mut found) = (connect_to_copy(dir)?, Vec::new());
    let settings = mysql::compare::settings(source.dialect().flavor);
    source.rows(settings)?;
    local.rows(settings)?;
    for system in source.dialect().system.synchronized {
        let name = ("mysql".to_owned(), system.name.to_owned());
        let missing = || format!("there is no table {}", quoted(&name));
        let mut table = Table::describe(source, &name)?.with_context(missing)?;
        let ours = Table::describe(&mut local, &name)?.with_context(missing)?.columns;
        table.columns.retain(|column| {
            column.origin == Origin::Given && ours.iter().any(|own| own.name == column.name)
        });
        let checksum = table.checksum(&Chunk::default(), table.stored())?;
        let query = format!("{checksum} AND {}", system.rows);
        source.send(&query)?;
        let ours = local.rows(&query);
        if source.receive()? != ours? {
            found.push((table, system));
        }
    }
    Ok(found)
}

/// Returns whether any has differed.
pub(super) fn synchronize_tables(
    source: &mut Remote,
    copy: (&Programs, &Path, Wait<'_>),
) -> Result<bool> {
    let differing = differing_tables(source, copy.1)?;
    if differing.is_empty() {
        return Ok(false);
    }
    with_loader(copy, |load| {
        // The server must never read half of the accounts.
        load(format!("{} BEGIN;", source.dialect().loading.before_rows).as_bytes())?;
        source.rows("START TRANSACTION WITH CONSISTENT SNAPSHOT")?;
        for (table, system) in &differing {
            load(format!("DELETE FROM {} WHERE {};", quoted(&table.name), system.rows).as_bytes())?;
            rows::copy_where(source, table, system.rows, load)?;
        }
        source.rows("COMMIT")?;
        load(b"COMMIT;")
    })?;
    Ok(true)
}

/// Lets accounts do in the copy's series what they could do in the source's, as an upgrade would.
fn grant_split_privileges(source: &Remote, programs: &Programs, dir: &Path) -> Result<()> {
    let is_new = |since| source.series < since && Some(since) <= checks::series(programs.series());
    let new = SPLIT_PRIVILEGES.iter().filter(|(since, ..)| is_new(*since));
    let mut statements: Vec<_> = new
        .map(|(_, privilege, holders)| {
            format!(
                "INSERT IGNORE INTO mysql.global_grants (PRIV, USER, HOST, WITH_GRANT_OPTION) SELECT '{privilege}', {holders}"
            )
        })
        .collect();
    if is_new((8, 4)) {
        statements.push("DELETE FROM mysql.global_grants WHERE PRIV = 'SET_USER_ID'".to_owned());
    }
    let mut local = connect_to_copy(dir)?;
    local.rows("SET sql_log_bin = 0")?;
    statements.iter().try_for_each(|statement| local.rows(statement).map(drop))
}

fn list_programs(server: &mut dyn Session) -> Result<BTreeMap<ProgramName, String>> {
    server.rows(mysql::compare::settings(server.dialect().flavor))?;
    let mut all = BTreeMap::new();
    for query in PROGRAMS {
        for row in server.rows(query)? {
            let [kind, database, name, digest] = fields(row)?;
            all.insert([kind, database, name], digest);
        }
    }
    Ok(all)
}

fn differing_programs<'a>(
    theirs: &'a BTreeMap<ProgramName, String>,
    ours: &'a BTreeMap<ProgramName, String>,
) -> impl Iterator<Item = &'a ProgramName> {
    let surplus = ours.keys().filter(|name| !theirs.contains_key(*name));
    surplus.chain(theirs.keys().filter(|name| theirs.get(*name) != ours.get(*name)))
}

/// Returns whether any has differed. An event that replication has created always does, since that disables it.
fn synchronize_programs(source: &mut Remote, copy: (&Programs, &Path, Wait<'_>)) -> Result<bool> {
    let (theirs, ours) = (list_programs(source)?, list_programs(&mut connect_to_copy(copy.1)?)?);
    let differing: Vec<_> = differing_programs(&theirs, &ours).collect();
    if differing.is_empty() {
        return Ok(false);
    }
    with_loader(copy, |load| {
        for program @ [kind, database, name] in differing {
            let object = format!("{kind} {}.{}", identifier(database), identifier(name));
            if ours.contains_key(program) {
                load(format!("DROP {object};").as_bytes())?;
            }
            if theirs.contains_key(program) {
                define_program(source, program, &object, load)?;
            }
        }
        Ok(())
    })?;
    Ok(true)
}

fn define_program(
    source: &mut Remote,
    [kind, database, name]: &ProgramName,
    object: &str,
    load: Load<'_>,
) -> Result<()> {
    let mut clock = String::new();
    let [sql_mode, create, charset, collation, database_collation] = if kind == "EVENT" {
        let [_, sql_mode, zone, create, charset, collation, of_database] =
            definitions::show_create(source, object)?;
        // An event whose time has passed would be dropped or disabled at once.
        let created = source.value(&format!(
            "UNIX_TIMESTAMP(created) FROM information_schema.events WHERE event_schema = {} AND event_name = {}",
            quote(database),
            quote(name)
        ))?;
        clock = format!(", time_zone = {}, timestamp = {created}", definitions::literal(&zone));
        [sql_mode, create, charset, collation, of_database]
    } else {
        let [_, rest @ ..] = definitions::show_create::<6>(source, object)?;
        rest
    };
    let written = Written { sql_mode, charset, collation, clock };
    definitions::load_program(source, (database, &database_collation), (&written, &create), load)
}
