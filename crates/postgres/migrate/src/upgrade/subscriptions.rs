//! Carries subscriptions and replication origins over, as far as `pg_upgrade` does not (rule M10).
//!
//! It never keeps an origin that an extension or a user has created. From a version before 17 it keeps only a
//! subscription's definition: not its tables, its progress, or that it is enabled.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use pgwal::Version;

use super::pg_upgrade::{Cluster, literal};

const DATABASES: &str = "
    SELECT datname::text, '', '', '' FROM pg_subscription JOIN pg_database d ON d.oid = subdbid";
/// Those of the current database. The catalog is shared, but each name is in the encoding of its own database.
const SUBSCRIPTIONS: &str = "
    SELECT subname::text, subenabled::text, coalesce(remote_lsn, '0/0')::text, ''
    FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid
    LEFT JOIN pg_replication_origin_status ON external_id = 'pg_' || s.oid
    WHERE datname = current_database()";
const TABLES: &str = "
    SELECT subname::text, srrelid::text, srsubstate::text || coalesce(srsublsn::text, ''), srrelid::regclass::text
    FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid";
const OTHER_ORIGINS: &str = "
    SELECT roname, coalesce(remote_lsn, '0/0')::text, '', '' FROM pg_replication_origin
    LEFT JOIN pg_replication_origin_status ON local_id = roident WHERE NOT starts_with(roname, 'pg_')";

/// What is to be run in the new cluster.
#[derive(Default)]
pub(super) struct Subscriptions {
    /// Statements by database.
    scripts: BTreeMap<String, Vec<String>>,
    /// The database and name of each subscription that the statements refer to.
    names: Vec<(String, String)>,
    /// How many origins the new cluster will have.
    pub origins: usize,
}

impl Subscriptions {
    /// Reads them, and refuses a table whose first copy is under way, as `pg_upgrade` does from version 17.
    pub fn read(old: &Cluster<'_>) -> anyhow::Result<Subscriptions> {
        let subscriptions = old.query("template0", DATABASES)?;
        let others = old.query("template0", OTHER_ORIGINS)?;
        let origins = subscriptions.len() + others.len();
        let mut all = Subscriptions { origins, ..Subscriptions::default() };
        if old.programs.version < Version::V17 {
            let databases: BTreeSet<String> =
                subscriptions.into_iter().map(|[database, ..]| database).collect();
            for database in databases {
                all.add_states(old, &database)?;
                all.add_tables(old, &database)?;
            }
        }
        for [name, progress, ..] in others {
            let name = literal(&name);
            all.add("template1", format!("SELECT pg_replication_origin_create({name})"));
            all.add(
                "template1",
                format!("SELECT pg_replication_origin_advance({name}, '{progress}')"),
            );
        }
        Ok(all)
    }

    fn add(&mut self, database: &str, statement: String) {
        let script = self.scripts.entry(database.to_owned()).or_default();
        script.push(format!("SET LOCAL search_path = pg_catalog; {statement}"));
    }

    fn add_states(&mut self, old: &Cluster<'_>, database: &str) -> anyhow::Result<()> {
        for [name, is_enabled, progress, _] in old.query(database, SUBSCRIPTIONS)? {
            let own = format!("WHERE {}", is_named(&name));
            self.add(
                database,
                format!("UPDATE pg_subscription SET subenabled = {is_enabled} {own}"),
            );
            self.add(database, format!("SELECT pg_replication_origin_advance('pg_' || oid, '{progress}') FROM pg_subscription {own}"));
            self.names.push((database.to_owned(), name));
        }
        Ok(())
    }

    /// `pg_upgrade` preserves the tables' object ids.
    fn add_tables(&mut self, old: &Cluster<'_>, database: &str) -> anyhow::Result<()> {
        for [subscription, oid, state, table] in old.query(database, TABLES)? {
            let (state, position) = state.split_at_checked(1).unwrap_or_default();
            ensure!(
                matches!(state, "i" | "r"),
                "subscription {subscription} in database {database} is still synchronizing table {table}; wait until \
                 pg_subscription_rel shows it as ready, or drop the subscription"
            );
            self.add(
                database,
                format!(
                    "INSERT INTO pg_subscription_rel SELECT oid, {oid}, '{state}', nullif('{position}', '')::pg_lsn \
                     FROM pg_subscription WHERE {}",
                    is_named(&subscription)
                ),
            );
        }
        Ok(())
    }

    pub fn restore(&self, new: &Cluster<'_>) -> anyhow::Result<()> {
        // A statement that matches no row would succeed.
        for own in self.names.chunk_by(|one, other| one.0 == other.0) {
            let found = new.query(&own[0].0, SUBSCRIPTIONS)?;
            for (database, name) in own {
                ensure!(
                    found.iter().any(|[known, ..]| known == name),
                    "pg_upgrade has not kept subscription {name} of database {database}; drop it, and create it again after the upgrade"
                );
            }
        }
        self.scripts.iter().try_for_each(|(database, script)| {
            new.execute(database, &script.join("\n"))
                .with_context(|| format!("cannot restore the subscriptions of database {database}"))
        })
    }
}

/// The condition for the current database's subscription of this name.
fn is_named(name: &str) -> String {
    format!(
        "subname = {} AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())",
        literal(name)
    )
}
