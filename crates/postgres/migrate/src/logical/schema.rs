//! Copies a database's schema with `pg_dump` and `pg_restore`: first what rows need, and after them the other indexes and
//! constraints.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, anyhow};
use compute::server::files::write_file;

use super::credentials::Credentials;
use super::providers;
use super::session::{Endpoint, Session, Target, array};
use crate::excerpt;
use crate::programs::{Failed, Programs};
use crate::toc::{self, Entry};
use crate::upgrade::cause_in_dump;
use crate::workspace::hand_over;

/// Indexes and constraints that are not a replica identity, each with a name that is the same in the copy. One that is
/// `NOT VALID` may not hold for the rows that are copied.
const AFTER_ROWS: &str = "
    SELECT 'pg_class'::regclass::oid, indexrelid, indexrelid::regclass::text FROM pg_index
    WHERE indexrelid >= 16384 AND NOT indisprimary AND NOT indisreplident
    UNION ALL
    SELECT tableoid, oid, concat_ws(' ', conrelid::regclass, contypid::regtype, conname) FROM pg_constraint
    WHERE oid >= 16384 AND (contype IN ('u', 'x', 'f') OR NOT convalidated)
        AND NOT (contype = 'u' AND conindid IN (SELECT indexrelid FROM pg_index WHERE indisreplident))";
/// The owners of objects that only a superuser can be given. A managed service lets others create them.
const SUPERUSERS_OBJECTS: &str = "SELECT pg_get_userbyid(evtowner) FROM pg_event_trigger
    UNION SELECT pg_get_userbyid(fdwowner) FROM pg_foreign_data_wrapper";
const OWN_PUBLICATIONS: &str =
    "SELECT tableoid, oid FROM pg_publication WHERE pubname ~ '^sixfold_import_'";

/// PostgreSQL's programs between the two servers.
pub(super) struct Tools<'a> {
    pub programs: Programs<'a>,
    pub credentials: Credentials,
    pub source: &'a Endpoint<'a>,
    pub target: &'a Target<'a>,
}

impl Tools<'_> {
    /// `pg_dump` of a source's database, in the custom format.
    pub fn dump(&self, database: &str) -> Command {
        let mut command = self.programs.command("pg_dump");
        // Only a superuser may choose the language.
        command.env_remove("PGOPTIONS");
        command.args([
            "--format=custom",
            "--compress=0",
            "--no-password",
            "--quote-all-identifiers",
            "--lock-wait-timeout=60s",
        ]);
        command.args([
            "--no-tablespaces",
            "--no-subscriptions",
            "--dbname",
            &self.credentials.connection_string(database),
        ]);
        command
    }

    /// `pg_restore` into the target's database of that name.
    pub fn restore(&self, database: &str) -> Command {
        let mut command = self.programs.command("pg_restore");
        command.args([
            "--exit-on-error",
            "--no-tablespaces",
            "--dbname",
            &self.target.connection_string(database),
        ]);
        command
    }
}

/// A dump of one database's schema.
pub(super) struct Archive<'a> {
    tools: &'a Tools<'a>,
    database: &'a str,
    path: PathBuf,
    /// Without those that are left out.
    entries: Vec<Entry>,
    /// The result of [`AFTER_ROWS`] on the source.
    after_rows: Vec<((u32, u32), String)>,
}

fn objects(session: &mut Session<'_>, query: &str) -> anyhow::Result<BTreeSet<(u32, u32)>> {
    session
        .rows(query)?
        .into_iter()
        .map(|[catalog, id]| Ok((catalog.parse()?, id.parse()?)))
        .collect()
}

impl<'a> Archive<'a> {
    /// Leaves out the provider's schemas, the extensions that the target lacks, and the publications of imports.
    pub fn take(tools: &'a Tools<'a>, database: &'a str) -> anyhow::Result<Archive<'a>> {
        let (programs, path) = (&tools.programs, tools.programs.workspace.join("schema"));
        let mut dump = tools.dump(database);
        dump.args(providers::schemas().map(|schema| format!("--exclude-schema={schema}")));
        programs
            .run_showing(
                dump.args(["--schema-only", "--file"]).arg(&path),
                &format!("reading the schema of database {database}"),
            )
            .with_context(|| format!("cannot read the schema of database {database}"))?;
        let mut entries = toc::parse(
            &programs
                .run(programs.command("pg_restore").args(["--list", "--verbose"]).arg(&path))?,
        );

        let mut source = tools.source.connect(database)?;
        let available =
            tools.target.connect(database)?.column("SELECT name FROM pg_available_extensions")?;
        let missing = format!(
            "SELECT tableoid, oid FROM pg_extension WHERE extname <> ALL ({})",
            array(available)
        );
        let (extensions, publications) =
            (objects(&mut source, &missing)?, objects(&mut source, OWN_PUBLICATIONS)?);
        // Comments and grants go with an extension. Any other object that needs it fails, and so is named.
        let mut left_out = toc::with_dependents(
            &entries,
            |entry| extensions.contains(&entry.object),
            |entry| entry.object.0 == 0,
        );
        left_out.extend(toc::with_dependents(
            &entries,
            |entry| publications.contains(&entry.object),
            |_| true,
        ));
        entries.retain(|entry| !left_out.contains(&entry.number));

        let named = |[catalog, id, name]: [String; 3]| Ok(((catalog.parse()?, id.parse()?), name));
        let after_rows =
            source.rows(AFTER_ROWS)?.into_iter().map(named).collect::<anyhow::Result<_>>()?;
        Ok(Archive { tools, database, path, entries, after_rows })
    }

    /// Everything that must exist before rows arrive. It cannot be repeated.
    pub fn restore_tables(&self) -> anyhow::Result<()> {
        let later = self.later();
        let owners = self.tools.source.connect(self.database)?.column(SUPERUSERS_OBJECTS)?;
        let mut target = self.tools.target.connect(self.database)?;
        let raised = target.column(&format!(
            "SELECT oid::regrole FROM pg_roles WHERE NOT rolsuper AND rolname = ANY ({})",
            array(owners)
        ))?;
        let mut alter = |attribute: &str| {
            target.run(
                &raised
                    .iter()
                    .map(|role| format!("ALTER ROLE {role} {attribute};"))
                    .collect::<String>(),
            )
        };
        alter("SUPERUSER")?;
        self.restore(|entry| !later.contains(&entry.number), 1, "creating the schema")?;
        alter("NOSUPERUSER")
    }

    /// The rest, as far as an earlier attempt has not got. What only depends on it, such as a comment, can be repeated.
    pub fn restore_indexes(&self, jobs: usize) -> anyhow::Result<()> {
        let made = self.tools.target.connect(self.database)?.rows::<3>(AFTER_ROWS)?;
        let made: BTreeSet<(String, String)> =
            made.into_iter().map(|[catalog, _, name]| (catalog, name)).collect();
        let is_made = |((catalog, _), name): &&((u32, u32), String)| {
            made.contains(&(catalog.to_string(), name.clone()))
        };
        let done: BTreeSet<(u32, u32)> =
            self.after_rows.iter().filter(is_made).map(|(object, _)| *object).collect();
        let later = self.later();
        let is_due = |entry: &Entry| later.contains(&entry.number) && !done.contains(&entry.object);
        self.restore(is_due, jobs, "building the indexes and constraints")
    }

    fn later(&self) -> BTreeSet<u32> {
        let objects: BTreeSet<(u32, u32)> =
            self.after_rows.iter().map(|(object, _)| *object).collect();
        toc::with_dependents(&self.entries, |entry| objects.contains(&entry.object), |_| true)
    }

    fn restore(
        &self,
        is_wanted: impl Fn(&Entry) -> bool,
        jobs: usize,
        doing: &str,
    ) -> anyhow::Result<()> {
        let (programs, database) = (&self.tools.programs, self.database);
        let wanted = self.entries.iter().filter(|entry| is_wanted(entry));
        let numbers: String = wanted.map(|entry| format!("{}\n", entry.number)).collect();
        if numbers.is_empty() {
            return Ok(());
        }
        let list = programs.workspace.join("list");
        write_file(&list, numbers.as_bytes())?;
        hand_over(programs.context, &list)?;
        let mut command = self.tools.restore(database);
        command
            .env("PGAPPNAME", RESTORE_NAME)
            .arg(format!("--jobs={jobs}"))
            .arg("--use-list")
            .arg(&list)
            .arg(&self.path);
        let doing = format!("{doing} of database {database}");
        programs.run_showing(&mut command, &doing).map(drop).map_err(|error| {
            let Some(Failed { output, .. }) = error.downcast_ref() else { return error };
            let (version, said) = (programs.version, excerpt::first_lines(output, LINES_SHOWN));
            anyhow!(cause_in_dump(programs, output).unwrap_or_else(|| {
                format!("PostgreSQL {version} failed while {doing}; change or remove this on the source:\n{said}")
            }))
        })
    }
}

/// The `application_name` of `pg_restore`'s sessions.
pub(super) const RESTORE_NAME: &str = "sixfold restore";
/// Lines of a failure that are shown: the error, and the start of its statement.
const LINES_SHOWN: usize = 8;
