//! Blue's side: the checks, the publications and the slots, and their removal.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::baseline::{self, Baseline};
use super::server::Server;
use super::subscribe::set_read_only;
use super::{Blocked, PREFIX, Replication};
use crate::checks::Check;
use crate::logical::session::{Purpose, Session, identifier, literal};
use crate::logical::survey::{self, Database, Identity, NAME, Table};
use crate::logical::{checks, listed, providers, publication, sequences};

/// A switchover has a session in each, and a relay takes only so many.
const DATABASES_MAX: usize = 40;
/// Others wait behind the lock that a replica identity needs, so it is asked for only briefly, and again and again.
const LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '200ms';";
const LOCKED_WITHIN: Duration = Duration::from_secs(120);
const LOCK_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Runs statements that lock a table exclusively.
fn run_gently(session: &mut Session<'_>, statements: &str, what: &str) -> anyhow::Result<()> {
    let begun = Instant::now();
    while let Err(error) = session.run(&format!("{LOCK_TIMEOUT}{statements}")) {
        if session.connection.is_broken() || begun.elapsed() > LOCKED_WITHIN {
            return Err(error.context(format!("cannot {what}")));
        }
        session.context.progress(|| format!("waiting for a lock to {what}"))?;
        std::thread::sleep(LOCK_AGAIN_AFTER);
    }
    Ok(())
}

pub(super) fn logged_tables(session: &mut Session<'_>) -> anyhow::Result<Vec<Table>> {
    let mut tables = survey::tables_with_usable_identities(session)?;
    tables.retain(|table| table.is_logged);
    tables.sort_by(|a, b| a.quoted.cmp(&b.quoted));
    Ok(tables)
}

impl Replication<'_> {
    /// What green cannot take over, now or at the switchover.
    pub(super) fn obstacles(&self, session: &mut Session<'_>) -> anyhow::Result<Vec<String>> {
        let mut found = Vec::new();
        let mut refuse = |text: &str, query: &str| {
            let names = session.column(query)?;
            found.extend((!names.is_empty()).then(|| format!("{text}: {}", listed(&names))));
            anyhow::Ok(())
        };
        refuse(
            "green cannot take over subscriptions; drop these, or upgrade in place",
            "SELECT subname FROM pg_subscription",
        )?;
        refuse(
            "green cannot take over replication slots; drop these, or upgrade in place",
            &format!(
                "SELECT slot_name FROM pg_replication_slots WHERE NOT temporary AND slot_name !~ '^({}|pg_[0-9]+_sync)_'",
                self.prefix
            ),
        )?;
        refuse(
            "green cannot take over the progress of replication origins; drop these, or upgrade in place",
            "SELECT roname FROM pg_replication_origin WHERE roname !~ '^pg_[0-9]+(_[0-9]+)?$'",
        )?;
        refuse(
            "databases with these names are not replicated; rename them",
            &format!("SELECT datname FROM pg_database WHERE {}", providers::is_database("datname")),
        )?;
        refuse(
            "turn this setting on",
            "SELECT name FROM pg_settings WHERE name = 'track_counts' AND setting = 'off'",
        )?;
        Ok(found)
    }

    /// Fails with every problem at once, and warns of what will be different. It only reads. Returns how many databases have tables.
    pub fn check(&self) -> anyhow::Result<usize> {
        let blue = Server::writer_of(self.context, self.blue)?;
        let (mut session, databases) = (blue.session()?, blue.databases()?);
        let mut refusals = self.obstacles(&mut session)?;
        if session.value("SHOW wal_level")? != "logical" {
            refusals.push("blue needs the parameter wal_level = logical, or rds.logical_replication = 1; set it, and reboot its instances".to_owned());
        }
        if databases.len() > DATABASES_MAX {
            refusals.push(format!(
                "blue has {} databases, and may have at most {DATABASES_MAX}",
                databases.len()
            ));
        }
        let mut published = 0;
        for database in &databases {
            let (name, session) = (&database.name, &mut blue.connect(database)?);
            let tables = survey::tables(session)?;
            published += usize::from(tables.iter().any(|table| table.is_logged));
            let (mut unusable, mut ambiguous) = (Vec::new(), Vec::new());
            for table in logged_tables(session)?
                .into_iter()
                .filter(|table| table.identity != Identity::Index)
            {
                if !survey::can_compare_rows(session, &table)? {
                    unusable.push(table.name);
                } else if survey::has_loose_equality(session, &table)? {
                    ambiguous.push(table.name);
                }
            }
            let problem = format!(
                "these tables in database {name} have no primary key, and a column whose equal values can differ, as 1.0 and 1.00 do. \
                 An update or deletion could change the wrong row on green"
            );
            if self.context.ignored.contains(&Check::Identities) {
                crate::checks::warn(self.context, &problem, &ambiguous);
            } else if !ambiguous.is_empty() {
                refusals.push(format!("{problem}; give each a key, or use --ignore identities if it only gets insertions: {}", listed(&ambiguous)));
            }
            if !unusable.is_empty() {
                refusals.push(format!(
                    "the rows of these tables in database {name} cannot be identified; give each a primary key that is not deferrable: {}",
                    listed(&unusable)
                ));
            }
            let hidden = session.column(&format!(
                "SELECT {NAME} FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'S') AND {}",
                providers::is_schema("nspname")
            ))?;
            if !hidden.is_empty() {
                refusals.push(format!(
                    "the schemas of these in database {name} are not replicated; rename them: {}",
                    listed(&hidden)
                ));
            }
            let unlogged = session.column(&format!(
                "SELECT {NAME} {} AND c.relpersistence = 'u'",
                Purpose::Green.relations("r")
            ))?;
            crate::checks::warn(
                self.context,
                &format!("these unlogged tables in database {name} will be empty on green"),
                &unlogged,
            );
            crate::checks::warn(
                self.context,
                &format!("no client can log in to green if one of these login triggers in database {name} writes while transaction_read_only is on"),
                &session.column("SELECT evtname FROM pg_event_trigger WHERE evtevent = 'login' AND evtenabled <> 'D'")?,
            );
        }
        let free = checks::free_slots(&mut session, &self.prefix)?;
        if published > 0 && free <= published {
            refusals.push(format!(
                "blue needs a replication slot and a WAL sender for each database with tables ({published}), and one more for comparisons, and has {free} free; raise max_replication_slots and max_wal_senders"
            ));
        }
        ensure!(refusals.is_empty(), Blocked(refusals.join("\n")));
        Ok(published)
    }

    /// Has blue keep every change from now on for green. A clone that is made afterwards has the baseline.
    pub fn publish(&self) -> anyhow::Result<()> {
        self.release_all()?;
        let (blue, prefix) = (Server::writer_of(self.context, self.blue)?, &self.prefix);
        let mut session = blue.session()?;
        session.run(&format!("CREATE ROLE {prefix} LOGIN REPLICATION"))?;
        self.let_read(&mut session)?;
        let closed = format!(
            "SELECT datname FROM pg_database WHERE datallowconn AND NOT has_database_privilege('{prefix}', oid, 'CONNECT')"
        );
        for name in session.column(&closed)? {
            session.run(&format!("GRANT CONNECT ON DATABASE {} TO {prefix}", identifier(&name)))?;
        }
        // Each fingerprint comes before what it guards, so that it shows any change that this may have missed.
        baseline::store_server(&mut session, prefix)?;
        for database in blue.databases()? {
            self.publish_database(&blue, &database)
                .with_context(|| format!("cannot publish database {}", database.name))?;
        }
        // Its commit is durable, so a clone ends after every slot's start.
        session.value("SELECT pg_logical_emit_message(true, 'sixfold', '')").map(drop)
    }

    /// The deployment's role reads a table when that has to be copied again.
    fn let_read(&self, blue: &mut Session<'_>) -> anyhow::Result<()> {
        let prefix = &self.prefix;
        if blue.is_true(&format!("SELECT rolbypassrls FROM pg_roles WHERE rolname = '{prefix}'"))? {
            return Ok(());
        }
        blue.run(&format!(
            "ALTER ROLE {prefix} BYPASSRLS; ALTER ROLE {prefix} SET statement_timeout = 0; GRANT pg_read_all_data TO {prefix}"
        ))
    }

    /// Lets green copy a table again, and has [`Replication::release`] know the slots that it makes for that.
    pub(super) fn allow_copies(&self, [blue, green]: [&Server<'_>; 2]) -> anyhow::Result<()> {
        // A deployment that 0.4.0 has created lacks this.
        self.let_read(&mut blue.session()?)?;
        let prefix = &self.prefix;
        let subscriber =
            green.session()?.value("SELECT system_identifier FROM pg_control_system()")?;
        self.published(blue)?.iter().try_for_each(|database| {
            publication::name_subscriber(&mut blue.connect(database)?, prefix, &subscriber)
        })
    }

    fn publish_database(&self, blue: &Server<'_>, database: &Database) -> anyhow::Result<()> {
        let (session, prefix) = (&mut blue.connect(database)?, &self.prefix);
        let mut baseline = Baseline::create(session, prefix)?;
        // Otherwise their updates and deletions would either fail on blue, or never reach green (rule M41).
        for table in logged_tables(session)?.iter().filter(|table| table.identity == Identity::None)
        {
            baseline.identities.push(session.value(&format!(
                "SELECT format('ALTER TABLE IF EXISTS %s REPLICA IDENTITY %s;', oid::regclass, CASE relreplident WHEN 'n' THEN 'NOTHING'
                     WHEN 'i' THEN coalesce((SELECT 'USING INDEX ' || quote_ident(i.relname) FROM pg_index JOIN pg_class i ON i.oid = indexrelid
                         WHERE indrelid = c.oid AND indisreplident), 'NOTHING') ELSE 'DEFAULT' END)
                 FROM pg_class c WHERE oid = {}::regclass",
                literal(&table.quoted)
            ))?);
            let change = format!(
                "ALTER TABLE {} REPLICA IDENTITY FULL; {}",
                table.quoted,
                baseline.storing(prefix)?
            );
            run_gently(session, &change, &format!("give table {} a replica identity", table.name))?;
        }
        baseline.take(session)?;
        session.run(&baseline.storing(prefix)?)?;
        let tables = logged_tables(session)?;
        if let Some(table) = tables.iter().find(|table| table.identity == Identity::None) {
            anyhow::bail!("DDL has just changed table {}", table.name);
        }
        if tables.is_empty() {
            return Ok(());
        }
        publication::create(session, prefix, &tables, ("sixfold blue-green", "green"))?;
        self.create_slot(session, database)
    }

    pub(super) fn create_slot(
        &self,
        session: &mut Session<'_>,
        database: &Database,
    ) -> anyhow::Result<()> {
        let create = format!(
            "SELECT pg_create_logical_replication_slot('{}', 'pgoutput')",
            self.slot(database)
        );
        session
            .rows_showing::<1>(
                &create,
                "waiting for open transactions to end, to create a replication slot",
            )
            .map(drop)
    }

    /// Releases blue from every deployment: a restore or a rewind brings back those of its moment. Returns whether it had any.
    pub fn release_all(&self) -> anyhow::Result<bool> {
        let query = format!(
            "SELECT rolname FROM pg_roles WHERE rolname ~ '^{PREFIX}[0-9a-f]{{8}}$' AND rolreplication"
        );
        let server = Server::writer_of(self.context, self.blue)?;
        let found = server.session()?.column(&query)?;
        for prefix in found.iter().cloned() {
            let subscribes =
                format!("SELECT EXISTS (SELECT FROM pg_subscription WHERE subname ~ '^{prefix}_')");
            let earlier = Replication { prefix, ..Replication::new(self.context, self.blue, 0) };
            // It is a copy of a green.
            if server.session()?.is_true(&subscribes)? {
                for database in server.databases()? {
                    sequences::pass_their_columns(&mut server.connect(&database)?)?;
                }
                self.context.say(
                    "warning: replication does not carry sequences. Those that belong to a column now continue after its values; check the others",
                );
                set_read_only(&server, &mut server.session()?, false)?;
                earlier.unsubscribe(&server)?;
            }
            earlier.release(self.blue)?;
        }
        Ok(!found.is_empty())
    }

    /// Removes from a volume all that [`Replication::publish`] has made. Green has it too, but for the slots.
    pub fn release(&self, volume: types::VolumeId) -> anyhow::Result<()> {
        let (server, prefix) = (Server::writer_of(self.context, volume)?, &self.prefix);
        let mut session = server.session()?;
        if !session
            .is_true(&format!("SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = '{prefix}')"))?
        {
            return publication::remove(&server.endpoint, prefix);
        }
        // So that no subscription takes its slot again.
        session.run(&format!("ALTER ROLE {prefix} NOLOGIN"))?;
        publication::remove(&server.endpoint, prefix)?;
        for database in server.databases()? {
            let session = &mut server.connect(&database)?;
            let identities = Baseline::find(session, prefix)?.unwrap_or_default().identities;
            // One table at a time, since several locks could deadlock with the application's.
            for statement in &identities {
                run_gently(
                    session,
                    statement,
                    &format!("restore a replica identity in database {}", database.name),
                )?;
            }
            session.run(&Baseline::removing(prefix))?;
        }
        session.run(&format!("DROP OWNED BY {prefix}; DROP ROLE {prefix}"))
    }
}
