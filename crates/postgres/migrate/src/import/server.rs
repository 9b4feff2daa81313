//! A running server as a source: what it is asked over an ordinary connection.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use input::plural;
use pgwal::{Dialect, Version};
use serde::{Deserialize, Serialize};
use types::Lsn;

use crate::checks::{self, BUILD_OPTIONS, facts::Facts};
use crate::context::Context;
use crate::libpq::{Connection, Options};

/// How long the source must go without a write before a cutover (rule M5), and how many such periods are tried.
const QUIET: Duration = Duration::from_secs(1);
const QUIET_TRIES: u32 = 3;
const POLL_EVERY: Duration = Duration::from_millis(50);
/// Longest wait for the slot's last user to disconnect, after it was told to.
const SLOT_FREE_WITHIN: Duration = Duration::from_secs(10);

/// Takes a transaction ID, and flushes the WAL by committing a message. That includes asynchronous commits.
const MARK: &str = "BEGIN READ WRITE; SET LOCAL search_path = pg_catalog; SET LOCAL synchronous_commit = local;
    SELECT pg_current_xact_id(),
        (SELECT count(*) FROM pg_locks WHERE locktype = 'transactionid' AND pid <> pg_backend_pid()),
        (SELECT count(*) FROM pg_prepared_xacts), pg_logical_emit_message(false, 'sixfold_import', ''::text);
    COMMIT";

/// Which WAL a server writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub system_id: u64,
    pub timeline: u32,
    pub checksums: bool,
}

/// A moment on the source.
pub(super) struct Mark {
    xid: u64,
    /// Other sessions' transactions that have written.
    open: u64,
    prepared: u64,
    /// Everything committed before lies below.
    pub flushed: Lsn,
    at: Instant,
}

impl Mark {
    /// Whether nothing was written between the earlier mark and this one.
    pub fn follows(&self, earlier: &Mark) -> bool {
        self.xid == earlier.xid + 1
            && self.open + earlier.open == 0
            && self.prepared == earlier.prepared
    }
}

/// See the module's description.
pub(super) struct Server<'a> {
    context: &'a Context,
    options: &'a Options,
    /// The import's replication slot, which is also the name of its connections.
    pub slot: &'a str,
    session: Connection<'a>,
    pub version: Version,
    pub identity: Identity,
    pub segment_size: u32,
}

impl<'a> Server<'a> {
    /// Connects, and refuses a server that cannot be a source.
    pub fn connect(
        context: &'a Context,
        options: &'a Options,
        slot: &'a str,
    ) -> anyhow::Result<Server<'a>> {
        let session = Connection::open(
            context,
            options,
            &[("application_name", slot), ("replication", "false")],
        );
        let mut session = session.context("cannot connect to the source")?;
        let mut setting = |name: &str| -> anyhow::Result<String> {
            let [value] = session.row(&format!(
                "SELECT setting FROM pg_catalog.pg_settings WHERE name = '{name}'"
            ))?;
            Ok(value)
        };
        let version = checks::version(
            &(setting("server_version_num")?.parse::<u32>()? / 10_000).to_string(),
        )?;
        let mut values = [0; BUILD_OPTIONS.len()];
        for (value, (name, _)) in values.iter_mut().zip(BUILD_OPTIONS) {
            *value = setting(name)?.parse()?;
        }
        checks::build_options(values)?;
        ensure!(
            setting("in_hot_standby")? == "off",
            "the source is a standby; give its primary with --from"
        );
        ensure!(
            setting("wal_level")? != "minimal",
            "the source has wal_level = minimal; set it to replica and restart, or stop the server and use --from DIRECTORY"
        );
        let (checksums, segment_size) =
            (setting("data_checksums")? == "on", setting("wal_segment_size")?.parse()?);
        ensure!(
            pgwal::layout::is_segment_size(segment_size),
            "the source has wal_segment_size = {segment_size}"
        );
        let [system_id, timeline] = replication(context, options, slot)?.row("IDENTIFY_SYSTEM")?;
        let identity =
            Identity { system_id: system_id.parse()?, timeline: timeline.parse()?, checksums };
        Ok(Server { context, options, slot, session, version, identity, segment_size })
    }

    pub fn dialect(&self) -> Dialect {
        Dialect { version: self.version, checksums: self.identity.checksums }
    }

    /// A replication connection for following the WAL.
    pub fn replication(&self) -> anyhow::Result<Connection<'a>> {
        replication(self.context, self.options, self.slot)
    }

    /// A replication connection for the base backup, which [`Server::wait_for_other_copy`] sees.
    pub fn backup_connection(&self) -> anyhow::Result<Connection<'a>> {
        replication(self.context, self.options, &format!("{}_copy", self.slot))
    }

    /// Runs a query. The session may have been idle for hours, so a failure is tried once more on a new one.
    pub fn query(&mut self, statements: &str) -> anyhow::Result<Vec<Vec<String>>> {
        self.session.query(statements).or_else(|_| {
            self.context.check_interrupt()?;
            let again = Server::connect(self.context, self.options, self.slot)?;
            ensure!(
                again.identity == self.identity,
                "another server answers at the source's address; run the import again"
            );
            self.session = again.session;
            self.session.query(statements)
        })
    }

    pub fn warn(&self, message: &str) {
        self.context.say(&format!("warning: {message}"));
    }

    pub fn value(&mut self, query: &str) -> anyhow::Result<String> {
        Ok(self.query(query)?.concat().concat())
    }

    /// Waits while another command takes this import's base backup: opening the volume would make that start over.
    pub fn wait_for_other_copy(&mut self) -> anyhow::Result<()> {
        let query = format!(
            "SELECT pid FROM pg_catalog.pg_stat_activity WHERE application_name = '{}_copy' LIMIT 1",
            self.slot
        );
        while let Some(pid) = self.query(&query)?.concat().pop() {
            self.context.progress(|| {
                format!(
                    "waiting for the copy that another command is taking (source process {pid})"
                )
            })?;
            std::thread::sleep(POLL_EVERY * 4);
        }
        Ok(())
    }

    /// The size of the databases that the role may see.
    pub fn bytes(&mut self) -> anyhow::Result<u64> {
        let query = "SELECT coalesce(sum(pg_catalog.pg_database_size(oid)), 0) FROM pg_catalog.pg_database \
                     WHERE pg_catalog.has_database_privilege(oid, 'CONNECT')";
        Ok(self.value(query)?.parse()?)
    }

    pub fn facts(&mut self) -> anyhow::Result<Facts> {
        let (context, options, slot) = (self.context, self.options, self.slot);
        Facts::gather(&mut |database, statement| {
            let Some(database) = database else { return self.value(statement).map(Some) };
            let overrides =
                [("application_name", slot), ("replication", "false"), ("dbname", database)];
            match Connection::open(context, options, &overrides) {
                Ok(mut session) => Ok(Some(session.query(statement)?.concat().concat())),
                Err(error) => {
                    context.say(&format!("warning: the extensions and collations of database {database} are not checked: {error}"));
                    Ok(None)
                }
            }
        })
    }

    /// The names of its replication slots, other than those of imports.
    pub fn slots(&mut self) -> anyhow::Result<Vec<String>> {
        let query = "SELECT slot_name FROM pg_catalog.pg_replication_slots WHERE slot_name !~ '^sixfold_import_'";
        Ok(self.query(query)?.concat())
    }

    /// Whether the slot still retains WAL; `None` if there is no slot.
    pub fn slot_retains(&mut self) -> anyhow::Result<Option<bool>> {
        let query = format!(
            "SELECT restart_lsn IS NOT NULL AND wal_status <> 'lost' FROM pg_catalog.pg_replication_slots WHERE slot_name = '{}'",
            self.slot
        );
        Ok(self.query(&query)?.concat().first().map(|retains| retains == "t"))
    }

    /// Refuses a source that has no room for the slot.
    pub fn check_free_slot(&mut self) -> anyhow::Result<()> {
        let query = format!(
            "SELECT count(*) < pg_catalog.current_setting('max_replication_slots')::int \
             FROM pg_catalog.pg_replication_slots WHERE slot_name <> '{}'",
            self.slot
        );
        ensure!(
            self.value(&query)? == "t",
            "the source has no free replication slot; drop one, or raise max_replication_slots and restart it"
        );
        Ok(())
    }

    pub fn create_slot(&mut self) -> anyhow::Result<()> {
        let created = self
            .replication()?
            .query(&format!("CREATE_REPLICATION_SLOT {} PHYSICAL RESERVE_WAL", self.slot));
        created.map(drop).context("cannot create a replication slot on the source")
    }

    /// Drops the slot if it exists. Its user is disconnected: that command is fenced, or its host is gone.
    pub fn drop_slot(&mut self) -> anyhow::Result<()> {
        let (begun, slot) = (Instant::now(), self.slot);
        let query = format!(
            "SELECT active FROM pg_catalog.pg_replication_slots WHERE slot_name = '{slot}'"
        );
        let disconnect = format!(
            "SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_replication_slots \
             JOIN pg_catalog.pg_stat_activity ON pid = active_pid WHERE slot_name = '{slot}' AND usename = current_user"
        );
        while let Some(active) = self.query(&query)?.concat().pop() {
            let is_late = begun.elapsed() > SLOT_FREE_WITHIN;
            if active == "f" || is_late {
                match self.replication()?.query(&format!("DROP_REPLICATION_SLOT {slot}")) {
                    Err(error) if is_late => {
                        return Err(error)
                            .context(format!("cannot drop replication slot {slot} on the source"));
                    }
                    Err(_) => {}
                    Ok(_) => break,
                }
            }
            self.query(&disconnect).ok(); // a fenced command also leaves by itself
            self.context.progress(|| format!("waiting until replication slot {slot} is free"))?;
            std::thread::sleep(POLL_EVERY);
        }
        Ok(())
    }

    pub fn flushed(&mut self) -> anyhow::Result<Lsn> {
        lsn(&self.value("SELECT pg_catalog.pg_current_wal_flush_lsn()")?)
    }

    pub fn mark(&mut self) -> anyhow::Result<Mark> {
        let row = self.query(MARK).context("cannot flush the source's WAL")?;
        let [xid, open, prepared] = crate::libpq::first_row(row)?;
        let (xid, open, prepared) = (xid.parse()?, open.parse()?, prepared.parse()?);
        Ok(Mark { xid, open, prepared, flushed: self.flushed()?, at: Instant::now() })
    }

    /// A mark that ends a period without writes, which begins at `since` at the earliest.
    pub fn wait_until_quiet(&mut self, mut since: Mark) -> anyhow::Result<Mark> {
        let first = since.xid;
        for _ in 0..QUIET_TRIES {
            std::thread::sleep(QUIET.saturating_sub(since.at.elapsed()));
            let now = self.mark()?;
            if now.follows(&since) {
                return Ok(now);
            }
            since = now;
        }
        bail!(
            "the source is still being written to ({} in the last seconds, {} open); stop its clients and run the cutover again",
            plural(since.xid.saturating_sub(first + u64::from(QUIET_TRIES)), "transaction"),
            since.open
        )
    }

    /// Whether its commits could wait for the import, as they do for any standby.
    pub fn accepts_any_synchronous_standby(&mut self) -> anyhow::Result<bool> {
        let names = self.value("SELECT pg_catalog.current_setting('synchronous_standby_names')")?;
        Ok(names.contains('*'))
    }

    /// The number of other clients that could still write.
    pub fn clients(&mut self) -> anyhow::Result<u64> {
        let query = "SELECT count(*) FROM pg_catalog.pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL \
                     AND application_name !~ '^sixfold_import_' AND pg_catalog.current_setting('default_transaction_read_only') = 'off'";
        Ok(self.value(query)?.parse()?)
    }
}

fn replication<'a>(
    context: &'a Context,
    options: &Options,
    name: &str,
) -> anyhow::Result<Connection<'a>> {
    Connection::open(context, options, &[("application_name", name), ("replication", "true")]).context(
        "cannot open a replication connection to the source; the role needs REPLICATION, and pg_hba.conf a `replication` line for this host. \
         RDS, Aurora and Cloud SQL do not allow that, so add --logical for those",
    )
}

pub(super) fn lsn(text: &str) -> anyhow::Result<Lsn> {
    text.parse().ok().with_context(|| format!("the source gave `{text}` as a WAL position"))
}
