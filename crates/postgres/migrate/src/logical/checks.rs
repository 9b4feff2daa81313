//! What logical replication cannot carry, and what the source and its role lack (rule M30). It only reads.

use anyhow::ensure;

use super::session::{Endpoint, Purpose, Session, identifier};
use super::survey::{self, Database, Identity, NAME};
use super::{listed, providers};
use crate::checks::{Check, judge_with};

/// The oldest version of a source.
const MAJOR_MIN: u32 = 13;

/// Everything that is wrong, so that one run reports it all.
#[derive(Default)]
struct Findings {
    refusals: Vec<String>,
    ignorable: Vec<(Check, String)>,
    warnings: Vec<String>,
}

/// `text`, followed by the names, if there are any.
fn naming(text: &str, names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| format!("{text}: {}", listed(names)))
}

/// The source's major version, if it is not too old.
pub(super) fn major(source: &mut Session<'_>) -> anyhow::Result<u32> {
    let major = source.major()?;
    ensure!(
        major >= MAJOR_MIN,
        "the source is PostgreSQL {major}; a logical import needs {MAJOR_MIN} or later"
    );
    Ok(major)
}

/// How many slots and WAL senders the import with this prefix can have.
pub(super) fn free_slots(source: &mut Session<'_>, prefix: &str) -> anyhow::Result<usize> {
    let query = format!(
        "SELECT greatest(0, least(
            current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots
                WHERE slot_name !~ '^({prefix}_|pg_[0-9]+_sync_)'),
            current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication
                WHERE application_name !~ '^({prefix}_|pg_[0-9]+_sync_)')))"
    );
    Ok(source.value(&query)?.parse()?)
}

/// Fails with every problem that is not ignored, and warns of what will be different. `available` has the extensions of
/// the target. Returns the size of the databases.
pub(super) fn run(
    source: &Endpoint<'_>,
    prefix: &str,
    available: &[String],
) -> anyhow::Result<u64> {
    let (context, mut found) = (source.context, Findings::default());
    let mut session = source.connect_default()?;
    let role = identifier(&session.value("SELECT current_user")?);
    found.server(source, &role)?;
    let (mut bytes, mut subscriptions) = (0, 0);
    for database in survey::databases(&mut session)? {
        if !database.may_connect {
            let name = identifier(&database.name);
            found.refusals.push(format!("the role cannot connect to database {name}; GRANT CONNECT ON DATABASE {name} TO {role}"));
            continue;
        }
        let mut session = source.connect(&database.name)?;
        subscriptions += usize::from(found.tables(&mut session, &database, &role)?);
        found.other_objects(&mut session, &database, available)?;
        bytes += session.value("SELECT pg_database_size(current_database())")?.parse::<u64>()?;
    }
    let free = free_slots(&mut session, prefix)?;
    if free <= subscriptions {
        found.refusals.push(format!(
            "the import needs {} replication slots and WAL senders, one more than there are databases with tables, and the \
             source has {free} free; raise max_replication_slots and max_wal_senders",
            subscriptions + 1
        ));
    }
    found.shared_objects(&mut session)?;
    found.warnings.iter().for_each(|warning| context.say(&format!("warning: {warning}")));
    judge_with(context, found.refusals, &found.ignorable).map(|()| bytes)
}

impl Findings {
    fn server(&mut self, source: &Endpoint<'_>, role: &str) -> anyhow::Result<()> {
        let [is_standby, wal_level, timeout] = source.open(&[])?.row(
            "SELECT pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('wal_level'),
                pg_catalog.current_setting('statement_timeout')",
        )?;
        ensure!(is_standby == "f", "the source is a standby; give --from the writer's endpoint");
        if wal_level != "logical" {
            self.refusals.push(format!(
                "the source has wal_level = {wal_level}; set it to logical (on RDS and Aurora rds.logical_replication = 1, on \
                 Cloud SQL cloudsql.logical_decoding = on), and restart it"
            ));
        }
        // A subscription cannot override it.
        if timeout != "0" {
            self.refusals.push(format!(
                "the role has statement_timeout = {timeout}, which would end the copy of a large table; ALTER ROLE {role} SET \
                 statement_timeout = 0"
            ));
        }
        if let Err(error) = survey::system_id(source) {
            self.refusals.push(format!(
                "the role cannot open a replication connection ({}); on RDS and Aurora GRANT rds_replication TO {role}, \
                 elsewhere ALTER ROLE {role} REPLICATION",
                error.root_cause()
            ));
        }
        Ok(())
    }

    /// Returns whether the database needs a subscription.
    fn tables(
        &mut self,
        session: &mut Session<'_>,
        database: &Database,
        role: &str,
    ) -> anyhow::Result<bool> {
        let (name, published) = (
            &database.name,
            format!("{} AND c.relpersistence = 'p'", Purpose::Import.relations("r")),
        );
        let owners = session.column(&format!(
            "SELECT DISTINCT c.relowner::regrole::text {published} AND NOT pg_has_role(c.relowner, 'USAGE')
             UNION SELECT lomowner::regrole::text FROM pg_largeobject_metadata WHERE NOT pg_has_role(lomowner, 'USAGE') ORDER BY 1"
        ))?;
        if !owners.is_empty() {
            self.refusals.push(format!(
                "only their owner can publish tables and read large objects in database {name}; GRANT {} TO {role}",
                owners.join(", ")
            ));
        }
        let unreadable = session.column(&format!(
            "SELECT {NAME} {} AND NOT (has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE'))
             AND (c.relkind <> 'r' OR c.relpersistence <> 'p' OR pg_has_role(c.relowner, 'USAGE')) ORDER BY 1",
            Purpose::Import.relations("rpSm")
        ))?;
        self.refusals.extend(naming(
            &format!(
                "the role needs SELECT on these in database {name}, and USAGE on their schemas"
            ),
            &unreadable,
        ));
        let filtered = session.column(&format!(
            "SELECT {NAME} {published} AND pg_has_role(c.relowner, 'USAGE') AND row_security_active(c.oid) ORDER BY 1"
        ))?;
        self.refusals.extend(naming(
            &format!(
                "row security hides rows of these tables in database {name}; ALTER ROLE {role} BYPASSRLS, or ALTER TABLE ... \
                 NO FORCE ROW LEVEL SECURITY"
            ),
            &filtered,
        ));

        let is_readable = owners.is_empty() && unreadable.is_empty() && filtered.is_empty();
        let tables = if is_readable {
            survey::tables_with_usable_identities(session)?
        } else {
            survey::tables(session)?
        };
        let (logged, unlogged): (Vec<_>, Vec<_>) =
            tables.into_iter().partition(|table| table.is_logged);
        let unlogged: Vec<String> = unlogged.into_iter().map(|table| table.name).collect();
        self.warnings.extend(naming(
            &format!("these unlogged tables in database {name} will be empty; keep their rows with ALTER TABLE ... SET LOGGED"),
            &unlogged,
        ));
        let keyless = logged.iter().filter(|table| table.identity == Identity::None);
        let full =
            session.column(&format!("SELECT {NAME} {published} AND c.relreplident = 'f'"))?;
        let (incomparable, keyless): (Vec<_>, Vec<_>) =
            keyless.map(|table| table.name.clone()).partition(|table| full.contains(table));
        let text = format!(
            "these tables in database {name} have REPLICA IDENTITY FULL, but a column that cannot be compared, such as a json \
             or generated one; give each a primary key that is not deferrable"
        );
        self.ignorable.extend(naming(&text, &incomparable).map(|text| (Check::Identities, text)));
        let text = format!(
            "these tables in database {name} have no usable replica identity, so their updates and deletions cannot be \
             published; give each a primary key that is not deferrable, or REPLICA IDENTITY FULL if all its columns can be compared"
        );
        self.ignorable.extend(naming(&text, &keyless).map(|text| (Check::Identities, text)));
        if !logged.is_empty()
            && !session.is_true("SELECT has_database_privilege(current_database(), 'CREATE')")?
        {
            let name = identifier(name);
            self.refusals.push(format!(
                "the role cannot create a publication; GRANT CREATE ON DATABASE {name} TO {role}"
            ));
        }
        Ok(!logged.is_empty())
    }

    fn other_objects(
        &mut self,
        session: &mut Session<'_>,
        database: &Database,
        available: &[String],
    ) -> anyhow::Result<()> {
        let name = &database.name;
        let mut missing = session.column("SELECT extname FROM pg_extension ORDER BY 1")?;
        missing.retain(|extension| !available.contains(extension));
        let (own, missing): (Vec<_>, Vec<_>) =
            missing.into_iter().partition(|extension| providers::is_own(extension));
        let text = format!(
            "install these extensions of database {name} for the new version on this host, or drop them"
        );
        self.ignorable.extend(naming(&text, &missing).map(|text| (Check::Extensions, text)));
        self.warnings.extend(naming(
            &format!("the provider's extensions in database {name} are left out"),
            &own,
        ));
        let mut warn = |text: &str, query: &str| {
            self.warnings
                .extend(naming(&format!("in database {name}, {text}"), &session.column(query)?));
            anyhow::Ok(())
        };
        warn(
            "the provider's schemas are left out",
            &format!(
                "SELECT nspname FROM pg_namespace WHERE {} ORDER BY 1",
                providers::is_schema("nspname")
            ),
        )?;
        warn(
            "the role cannot read all rows of these extensions' tables, and the others are left out",
            &format!(
                "SELECT {NAME} FROM pg_extension, pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                 WHERE c.oid = ANY (extconfig) AND {} AND (row_security_active(c.oid)
                     OR NOT (has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE'))) ORDER BY 1",
                survey::is_users_schema()
            ),
        )?;
        warn(
            "these user mappings lose any options that the role cannot read, such as passwords",
            "SELECT usename || ' on ' || srvname FROM pg_user_mappings WHERE umoptions IS NULL ORDER BY 1",
        )
    }

    fn shared_objects(&mut self, session: &mut Session<'_>) -> anyhow::Result<()> {
        let mut warn = |text: &str, query: &str| {
            self.warnings.extend(naming(text, &session.column(query)?));
            anyhow::Ok(())
        };
        warn(
            "these databases allow no connections, and are left out",
            &format!(
                "SELECT datname FROM pg_database WHERE NOT datallowconn AND datname <> 'template0' AND NOT {} ORDER BY 1",
                providers::is_database("datname")
            ),
        )?;
        warn(
            "these roles log in through IAM, which Sixfold lacks; give them passwords after the cutover",
            "SELECT r.rolname FROM pg_auth_members m JOIN pg_roles r ON r.oid = m.member JOIN pg_roles iam ON iam.oid = m.roleid
             WHERE iam.rolname = 'rds_iam' AND r.rolcanlogin GROUP BY 1 ORDER BY 1",
        )?;
        warn(
            "subscriptions are left out; create them again",
            "SELECT subname FROM pg_subscription ORDER BY 1",
        )?;
        warn(
            "replication origins are left out",
            "SELECT roname FROM pg_replication_origin WHERE roname !~ '^pg_[0-9]+(_[0-9]+)?$' ORDER BY 1",
        )?;
        warn(
            "replication slots are left out",
            "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'
             AND slot_name !~ '^(sixfold_import_|pg_[0-9]+_sync_)' ORDER BY 1",
        )?;
        warn(
            "tablespaces are left out, and their tables are stored like all others",
            "SELECT spcname FROM pg_tablespace WHERE oid >= 16384 AND spcname <> 'rds_temp_tablespace' ORDER BY 1",
        )
    }
}
