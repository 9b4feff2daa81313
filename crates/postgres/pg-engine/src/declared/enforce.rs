//! One comparison of a server with its declaration. An entry that fails keeps no other from being applied.

use anyhow::{Result, bail};
use engine::Place;
use postgres::Client;
use registry::declarations::{Database, Declaration, Ensure, Outcome};

use super::session::connect;
use super::{databases, roles};
use crate::managed::{self, RULES_BEGIN};
use crate::reload::{reload_and_wait, wait};

/// They travel in heartbeats.
const PROBLEMS_MAX: usize = 5;
const PROBLEM_CHARACTERS_MAX: usize = 400;

#[derive(Default)]
struct Problems(Vec<String>);

impl Problems {
    /// Fails if the server has gone away, which is no fault of the entry.
    fn note<T>(&mut self, entry: &str, result: Result<T>) -> Result<Option<T>> {
        let Err(error) = result else { return Ok(result.ok()) };
        let why = match error.downcast_ref().map(postgres::Error::as_db_error) {
            None => format!("{error:#}"),
            Some(Some(refusal)) if !refusal.code().code().starts_with("57P") => {
                let detail =
                    refusal.detail().map(|detail| format!(" ({})", detail.replace('\n', "; ")));
                format!("{}{}", refusal.message(), detail.unwrap_or_default())
            }
            Some(_) => return Err(error),
        };
        if self.0.len() < PROBLEMS_MAX {
            self.0.push(format!("{entry}: {why:.PROBLEM_CHARACTERS_MAX$}"));
        }
        Ok(None)
    }
}

pub(crate) fn enforce(
    place: &Place,
    declared: &Declaration,
    reload: Option<&dyn Fn() -> Result<()>>,
) -> Result<Outcome> {
    let mut problems = Problems::default();
    if let Some(reload) = reload {
        problems.note("hba", load_rules(&mut managed::connect(place)?, place, declared, reload))?;
    }
    let mut is_writer = !place.dir.join("pgdata/standby.signal").exists();
    if is_writer && declared.has_objects() {
        let client = &mut connect(place, &["postgres", "template1"])?;
        is_writer = client.query_one("select not pg_is_in_recovery()", &[])?.try_get(0)?;
        if is_writer {
            keep_objects(client, place, declared, &mut problems)?;
        }
    }
    Ok(Outcome { revision: declared.revision.clone(), is_writer, problems: problems.0 })
}

fn load_rules(
    client: &mut Client,
    place: &Place,
    declared: &Declaration,
    reload: &dyn Fn() -> Result<()>,
) -> Result<()> {
    let wanted = managed::write_rules(place, declared)?;
    let mut is_in_file = || {
        let row =
            client.query_one("select pg_read_binary_file(current_setting('hba_file'))", &[])?;
        let file = String::from_utf8_lossy(row.try_get(0)?);
        Ok(file.contains(&wanted) && file.contains(RULES_BEGIN) != wanted.is_empty())
    };
    if !is_in_file()? {
        reload()?;
        wait("the daemon has not taken the rules; reboot the instance", is_in_file)?;
        reload_and_wait(client)?;
    }
    // A line with a type is loaded even if it has an error, as `hostssl` has while TLS is off.
    let errors = "select format('line %s of pg_hba.conf: %s', line_number, error) from pg_hba_file_rules where type is null limit 1";
    if let Some(row) = client.query_opt(errors, &[])? {
        bail!("{}", row.try_get::<_, &str>(0)?);
    }
    Ok(())
}

/// Roles come before the databases that they own, and go after them.
fn keep_objects(
    client: &mut Client,
    place: &Place,
    declared: &Declaration,
    problems: &mut Problems,
) -> Result<()> {
    let roles_with = |ensure| declared.roles.iter().filter(move |role| role.ensure == ensure);
    for step in [roles::keep, roles::keep_memberships] {
        for role in roles_with(Ensure::Present) {
            problems.note(&format!("role {}", role.name), step(client, role))?;
        }
    }
    for database in &declared.databases {
        keep_database(client, place, database, problems)?;
    }
    for role in roles_with(Ensure::Absent) {
        problems.note(&format!("role {}", role.name), roles::remove(client, role))?;
    }
    Ok(())
}

fn keep_database(
    client: &mut Client,
    place: &Place,
    database: &Database,
    problems: &mut Problems,
) -> Result<()> {
    let entry = format!("database {}", database.name);
    let is_kept = problems.note(&entry, databases::keep(client, database))?.is_some();
    if !is_kept || database.ensure == Ensure::Absent || database.extensions.is_empty() {
        return Ok(());
    }
    let Some(mut inside) = problems.note(&entry, connect(place, &[&database.name]))? else {
        return Ok(());
    };
    for extension in &database.extensions {
        problems.note(
            &format!("extension {} in {entry}", extension.name),
            databases::keep_extension(&mut inside, extension),
        )?;
    }
    Ok(())
}
