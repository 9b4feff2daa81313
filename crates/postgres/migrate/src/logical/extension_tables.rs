//! The rows that users keep in extensions' own tables, such as PostGIS's reference systems and pg_cron's jobs. Their
//! owner is usually a superuser, so they cannot be published, and are copied at the cutover.

use std::time::Duration;

use anyhow::Context as _;

use super::session::{Session, literal};
use super::survey::{NAME, is_users_schema};
use crate::libpq::Received;

const POLL_EVERY: Duration = Duration::from_millis(100);

/// Replaces the rows that `pg_dump` would dump, as far as the role can read them.
pub(super) fn copy(source: &mut Session<'_>, target: &mut Session<'_>) -> anyhow::Result<()> {
    let tables = source.rows(&format!(
        "SELECT {NAME}, c.oid::regclass, condition, (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum)
             FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '')
         FROM pg_extension, unnest(extconfig, extcondition) AS config (id, condition),
             pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
         WHERE c.oid = config.id AND relkind = 'r' AND {}
             AND has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE')",
        is_users_schema()
    ))?;
    source.run("SET row_security = on")?;
    for [name, table, condition, columns] in tables {
        // The target's own condition, since it runs there as a superuser. There is none if the extension was left out.
        let own = target.column(&format!(
            "SELECT condition FROM pg_extension, unnest(extconfig, extcondition) AS config (id, condition)
             WHERE config.id = to_regclass({})",
            literal(&table)
        ))?;
        let Some(own) = own.first() else { continue };
        let mut replace = || {
            target.run(&format!("DELETE FROM ONLY {table} {own}"))?;
            // A later version of the extension may have rows that were the user's.
            target.run(&format!(
                "CREATE TEMPORARY TABLE incoming AS SELECT {columns} FROM {table} LIMIT 0"
            ))?;
            transfer(
                (
                    source,
                    &format!("COPY (SELECT {columns} FROM ONLY {table} {condition}) TO STDOUT"),
                ),
                (target, "COPY incoming FROM STDIN"),
            )?;
            target.run(&format!(
                "INSERT INTO {table} ({columns}) OVERRIDING SYSTEM VALUE TABLE incoming ON CONFLICT DO NOTHING; DROP TABLE incoming"
            ))
        };
        replace().with_context(|| {
            format!("cannot copy the rows of table {name}, which belongs to an extension")
        })?;
    }
    source.run("SET row_security = off")
}

fn transfer(
    (source, read): (&mut Session<'_>, &str),
    (target, write): (&mut Session<'_>, &str),
) -> anyhow::Result<()> {
    source.send(read)?;
    source.connection.reply()?;
    target.send(write)?;
    target.connection.reply()?;
    loop {
        match source.connection.receive(POLL_EVERY)? {
            Received::Message(row) => target.connection.put(row.bytes())?,
            Received::Nothing => source.context.check_interrupt()?,
            Received::End => break,
        }
    }
    source.answer()?;
    target.connection.end_copy()?;
    target.answer().map(drop)
}
