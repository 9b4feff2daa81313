//! Turns the source's databases, tables, views and triggers into SQL that creates them in the copy.
//!
//! They are read in the import's own session. `mariadb-dump` cannot be told to override the source's settings, so that
//! with `sql_select_limit`, for example, it leaves tables out in silence.

use std::collections::HashMap;

use anyhow::{Context as _, Result};
use mysql::compare::{TableName, fields, quoted};
use mywire::{identifier, quote};

use super::remote::Remote;
use super::rows::Load;
use super::tables::{self, Session as _};

/// With `NO_DIR_IN_CREATE` the server ignores `DATA DIRECTORY`. Defaults of timestamps are read in UTC too.
const BEFORE_DEFINING: &str = "SET NAMES utf8mb4, time_zone = '+00:00', foreign_key_checks = 0, \
    sql_mode = 'NO_DIR_IN_CREATE,NO_AUTO_VALUE_ON_ZERO';";

/// The first fields of `SHOW CREATE` for an object, in the bytes that the server has stored.
pub(super) fn show_create<const N: usize>(
    source: &mut Remote,
    object: &str,
) -> Result<[Vec<u8>; N]> {
    let cannot = || format!("cannot read the definition of {object}");
    let mut row = source.raw_row(&format!("SHOW CREATE {object}")).with_context(cannot)?;
    row.truncate(N);
    row.try_into().ok().with_context(cannot)
}

pub(super) fn literal(bytes: &[u8]) -> String {
    quote(&String::from_utf8_lossy(bytes))
}

pub(super) fn database(source: &mut Remote, name: &str, load: Load<'_>) -> Result<()> {
    if name == "mysql" && !source.dialect().loading.creates_own_database {
        return Ok(());
    }
    let [_, create] = show_create(source, &format!("DATABASE IF NOT EXISTS {}", identifier(name)))?;
    load(&[BEFORE_DEFINING.as_bytes(), &create, b";"].concat())
}

pub(super) fn databases(source: &mut Remote, load: Load<'_>) -> Result<()> {
    let is_copied = tables::is_copied_database("schema_name");
    let all = format!("SELECT schema_name FROM information_schema.schemata WHERE {is_copied}");
    source.column(&all)?.iter().try_for_each(|name| database(source, name, load))
}

/// Replaces a table or a sequence with an empty one that has no triggers.
pub(super) fn table(source: &mut Remote, name: &TableName, load: Load<'_>) -> Result<()> {
    let (database, name) = (identifier(&name.0), quoted(name));
    let [_, create] = show_create(source, &format!("TABLE {name}"))?;
    let lines: Vec<_> =
        create.split(|byte| *byte == b'\n').map(source.dialect().loading.definition_line).collect();
    let before = format!("{BEFORE_DEFINING} USE {database}; DROP TABLE IF EXISTS {name};\n");
    load(&[before.as_bytes(), &lines.join(&b'\n'), b";"].concat())
}

/// Takes compression out of the line with a table's options.
pub(super) fn without_compression(line: &[u8]) -> Vec<u8> {
    if !line.starts_with(b") ENGINE=") {
        return line.to_vec();
    }
    // Both precede any quoted text.
    let (options, rest) = line.split_at(line.iter().take_while(|byte| **byte != b'\'').count());
    let is_kept = |option: &&[u8]| {
        *option != b"ROW_FORMAT=COMPRESSED" && !option.starts_with(b"KEY_BLOCK_SIZE=")
    };
    [&options.split(|byte| *byte == b' ').filter(is_kept).collect::<Vec<_>>().join(&b' '), rest]
        .concat()
}

/// The settings under which a view or a stored program was written.
pub(super) struct Written {
    pub sql_mode: Vec<u8>,
    pub charset: Vec<u8>,
    pub collation: Vec<u8>,
    /// For an event, the assignments of its zone and its time, each after a comma.
    pub clock: String,
}

/// Loads a statement that may contain semicolons, and is in the character set of its author's session.
fn load_as(written: &Written, database: &str, statement: &[u8], load: Load<'_>) -> Result<()> {
    let before = format!(
        "{BEFORE_DEFINING} USE {}; SET sql_mode = {}, character_set_client = {}, collation_connection = {}{};\n\
         DELIMITER ;;\n",
        identifier(database),
        literal(&written.sql_mode),
        literal(&written.charset),
        literal(&written.collation),
        written.clock
    );
    load(
        &[
            before.as_bytes(),
            statement,
            b"\n;;\nDELIMITER ;\nSET timestamp = DEFAULT;",
            BEFORE_DEFINING.as_bytes(),
        ]
        .concat(),
    )
}

/// Creates all views. Their tables and functions must exist.
///
/// No view can be created on one whose definer is gone or lacks rights. So all are first created with the invoker's rights,
/// and then replaced, beginning with the outermost.
pub(super) fn views(source: &mut Remote, load: Load<'_>) -> Result<()> {
    let (mut queries, mut statements) = (Vec::new(), HashMap::new());
    for row in source.rows(&format!(
        "SELECT table_schema, table_name, view_definition FROM information_schema.views WHERE {}",
        source.dialect().is_users()
    ))? {
        let [database, view, stored] = fields(row)?;
        let name = (database, view);
        let [_, create, charset, collation] =
            show_create(source, &format!("VIEW {}", quoted(&name)))?;
        // The stored text may lack the backquotes, and the other one may not be UTF-8.
        queries.push((name.clone(), format!("{stored} {}", String::from_utf8_lossy(&create))));
        statements.insert(
            name,
            (Written { sql_mode: Vec::new(), charset, collation, clock: String::new() }, create),
        );
    }
    let ordered = in_order_of_use(&queries);
    for name in &ordered {
        let (written, create) = &statements[*name];
        load_as(written, &name.0, &with_invokers_rights(create), load)?;
    }
    for name in ordered.into_iter().rev() {
        let (written, create) = &statements[name];
        let rest =
            create.strip_prefix(b"CREATE ").context("a view's definition has an unknown form")?;
        load_as(written, &name.0, &[b"CREATE OR REPLACE ", rest].concat(), load)?;
    }
    Ok(())
}

fn with_invokers_rights(create: &[u8]) -> Vec<u8> {
    const DEFINER: &[u8] = b" SQL SECURITY DEFINER VIEW ";
    match create.windows(DEFINER.len()).position(|words| words == DEFINER) {
        Some(at) => {
            [&create[..at], b" SQL SECURITY INVOKER VIEW ", &create[at + DEFINER.len()..]].concat()
        }
        None => create.to_vec(),
    }
}

/// Puts each view after those that its query names. The server prints those as `` `database`.`view` ``.
fn in_order_of_use(views: &[(TableName, String)]) -> Vec<&TableName> {
    // Queries are cut at backquotes, so of a name that contains one, only the part next to the dot counts.
    let key = |database: &str, view: &str| {
        (
            database.rsplit('`').next().map(str::to_lowercase),
            view.split('`').next().map(str::to_lowercase),
        )
    };
    let mut indexes = HashMap::<_, Vec<usize>>::new();
    for (index, ((database, view), _)) in views.iter().enumerate() {
        indexes.entry(key(database, view)).or_default().push(index);
    }
    let (mut ordered, mut is_seen) = (Vec::new(), vec![false; views.len()]);
    // Each view is on the stack twice: to add those that it uses, and then to take its own place.
    let mut stack: Vec<_> = (0..views.len()).rev().map(|index| (index, false)).collect();
    while let Some((index, is_ready)) = stack.pop() {
        let (name, query) = &views[index];
        if is_ready {
            ordered.push(name);
        } else if !std::mem::replace(&mut is_seen[index], true) {
            stack.push((index, true));
            let parts: Vec<_> = query.split('`').collect();
            let named = parts.windows(3).filter(|three| three[1] == ".");
            let used = named.filter_map(|three| indexes.get(&key(three[0], three[2]))).flatten();
            stack.extend(used.map(|index| (*index, false)));
        }
    }
    ordered
}

/// Creates the triggers of one table, or of all, in the order in which they fire.
pub(super) fn triggers(
    source: &mut Remote,
    only: Option<&TableName>,
    load: Load<'_>,
) -> Result<()> {
    let condition = only.map_or(
        source.dialect().is_users_in("trigger_schema", "event_object_table"),
        |(database, table)| {
            format!(
                "event_object_schema = {} AND event_object_table = {}",
                quote(database),
                quote(table)
            )
        },
    );
    for row in source.rows(&format!(
        "SELECT trigger_schema, trigger_name FROM information_schema.triggers WHERE {condition} ORDER BY action_order"
    ))? {
        let [database, trigger] = fields(row)?;
        let object = format!("TRIGGER {}.{}", identifier(&database), identifier(&trigger));
        let [_, sql_mode, create, charset, collation, collation_then] = show_create(source, &object)?;
        let written = Written { sql_mode, charset, collation, clock: String::new() };
        load_program(source, (&database, &collation_then), (&written, &create), load)?;
    }
    Ok(())
}

/// A stored program's variables keep the collation that its database had when it was created.
pub(super) fn load_program(
    source: &mut Remote,
    (database, collation_then): (&str, &[u8]),
    (written, statement): (&Written, &[u8]),
    load: Load<'_>,
) -> Result<()> {
    let collation_now = source.value(&format!(
        "default_collation_name FROM information_schema.schemata WHERE schema_name = {0} AND BINARY schema_name = {0}",
        quote(database)
    ))?;
    let has_changed = collation_then != collation_now.as_bytes();
    let collate = |collation: &[u8]| {
        format!(
            "SET NAMES utf8mb4; ALTER DATABASE {} COLLATE {};",
            identifier(database),
            literal(collation)
        )
    };
    if has_changed {
        load(collate(collation_then).as_bytes())?;
    }
    load_as(written, database, statement, load)?;
    if has_changed {
        load(collate(collation_now.as_bytes()).as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_is_removed_from_options_but_not_from_comments() {
        let line =
            b") ENGINE=InnoDB ROW_FORMAT=COMPRESSED KEY_BLOCK_SIZE=8 COMMENT='a KEY_BLOCK_SIZE=8'";
        assert_eq!(without_compression(line), b") ENGINE=InnoDB COMMENT='a KEY_BLOCK_SIZE=8'");
    }

    #[test]
    fn a_view_follows_those_that_it_uses() {
        let views = [
            ("a", "select `d`.`b`.`n` AS `n` from (`d`.`b` join `d`.`c``x`)"),
            ("b", "select '`' AS `n` from `d`.`c``x`"),
            ("c`x", "select '`d`.`c``x`' AS `n` from `d`.`t`"),
            ("e", "select 1 AS `n` from `d`.`a`"),
        ]
        .map(|(view, query)| (("d".to_owned(), view.to_owned()), query.to_owned()));
        let ordered: Vec<_> = in_order_of_use(&views).iter().map(|(_, view)| &**view).collect();
        assert_eq!(ordered, ["c`x", "b", "a", "e"]);
    }
}
