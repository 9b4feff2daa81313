//! Instances that a host agent manages. The agent logs in as `postgres` on the Unix socket, and only while it changes something.

use std::ffi::OsString;
use std::fs;
use std::process::Command;

use agent::Instance;
use anyhow::Context as _;
use env::{RealDisk, recipes};
use postgres::{Client, NoTls};
use registry::{MasterUser, Parameters};

use engine::Place;
use system::privileges::{User, is_root};

/// Overrides whatever users have set for the role or the database.
const SESSION: &str = "-c search_path=pg_catalog -c default_transaction_read_only=off \
    -c synchronous_commit=on -c statement_timeout=25s -c log_statement=none";

/// The daemon takes the major version from the volume.
pub(crate) fn command_line(place: &Place, command: &mut Command) -> anyhow::Result<()> {
    if let Some(hba) = &place.hba {
        command.arg("--hba").arg(hba);
    }
    // Last, so that it overrides the parameters of the start.
    let mut include = OsString::from("--set=include_if_exists=");
    include.push(&place.parameters);
    command.arg(include);
    // Every process would log its absence at every reload.
    let file = &place.parameters;
    fs::write(file, "").with_context(|| format!("cannot create {}", file.display()))?;
    hand_over_parameters(place)
}

fn hand_over_parameters(place: &Place) -> anyhow::Result<()> {
    if is_root() { User::find(&place.user)?.own_one(&place.parameters) } else { Ok(()) }
}

fn connect(place: &Place) -> anyhow::Result<Client> {
    let lock = fs::read_to_string(place.dir.join("pgdata/postmaster.pid")).unwrap_or_default();
    let mut lines = lock.lines().skip(3);
    let port = lines.next().and_then(|port| port.trim().parse().ok());
    let (port, sockets) = port.zip(lines.next()).context("PostgreSQL is not running yet")?;
    let mut config = postgres::Config::new();
    config.host_path(sockets).port(port).user("postgres").options(SESSION);
    config.application_name("sixfold agent");
    // Users may drop the first.
    let first = config.dbname("postgres").connect(NoTls);
    Ok(first.or_else(|_| config.dbname("template1").connect(NoTls))?)
}

/// Runs the statement that a query builds, if any; the server quotes the names and values.
fn execute(client: &mut Client, query: &str, first: &str, second: &str) -> anyhow::Result<()> {
    for row in client.query(query, &[&first, &second])? {
        client.batch_execute(row.try_get(0)?)?;
    }
    Ok(())
}

pub(crate) fn set_up(
    place: &Place,
    master: &MasterUser,
    database: Option<&str>,
) -> anyhow::Result<()> {
    let mut client = connect(place)?;
    let role = "select format('%s role %I login superuser password %L',
        case when exists (select from pg_roles where rolname = $1::text) then 'alter' else 'create' end,
        $1::text, $2::text)";
    execute(&mut client, role, &master.name, &master.verifier)?;
    let create =
        "select format('create database %I owner %I template template0', $1::text, $2::text)
        where not exists (select from pg_database where datname = $1::text)";
    database.map_or(Ok(()), |database| execute(&mut client, create, database, &master.name))
}

pub(crate) fn reload_certificate(place: &Place) -> anyhow::Result<()> {
    Ok(connect(place)?.batch_execute("select pg_reload_conf()")?)
}

fn write_parameters(place: &Place, parameters: &Parameters) -> anyhow::Result<()> {
    let line = |(name, value): (&String, &String)| {
        let value = value.trim();
        let value = value.strip_prefix('\'').and_then(|it| it.strip_suffix('\'')).unwrap_or(value);
        format!("{name} = '{}'\n", value.replace('\\', r"\\").replace('\'', "''"))
    };
    let text: String = parameters.iter().map(line).collect();
    recipes::replace(&RealDisk, &place.parameters, text.as_bytes())?;
    hand_over_parameters(place)
}

/// Only parameters that the running server accepts go into the file, so that none of them keeps it from restarting by
/// itself. The others wait for a reboot, which reports what is wrong with them.
pub(crate) fn reload(
    instance: &Instance,
    place: &Place,
    changed: &[String],
) -> anyhow::Result<bool> {
    let mut client = connect(place)?;
    let mut accepted = Parameters::new();
    for (name, value) in &instance.parameters {
        if changed.contains(name) && compute::settings::check(name, value).is_ok() {
            accepted.insert(name.clone(), value.clone());
        }
    }
    let fixed = "select name from pg_settings where context in ('postmaster', 'internal')";
    let refused = "select name from pg_file_settings where error is not null and name is not null";
    for query in [fixed, refused] {
        let names: Vec<String> = client.query(query, &[])?.iter().map(|row| row.get(0)).collect();
        accepted.retain(|name, _| !names.iter().any(|other| other.eq_ignore_ascii_case(name)));
        write_parameters(place, &accepted)?;
    }
    client.batch_execute("select pg_reload_conf()")?;
    Ok(accepted.len() == changed.len())
}
