//! A running source's settings, as a session without settings of its role or database has them (rule M7).
//!
//! `pg_settings` has two gaps. The importing role's and database's own settings hide the server's, which a replication
//! connection shows instead. And it omits applications' own settings, such as `app.region`, whose names only a
//! privileged role may list. For other roles those come from the configuration files in the base backup. Those on the
//! command line are only in `postmaster.opts`, which a base backup omits and a superuser may read.

use super::server::Server;
use crate::conf::parse_line;
use crate::context::Context;
use crate::libpq::{Connection, first_row};
use crate::postmaster_opts::CommandLine;
use crate::settings::Settings;

const AUTO_CONF: &str = "postgresql.auto.conf";
const IN_FILES: &str = "SELECT lower(name), CASE WHEN unit IS NULL THEN setting ELSE pg_catalog.current_setting(name) END, \
    coalesce(sourcefile, '') FROM pg_catalog.pg_settings WHERE source IN ('configuration file', 'command line')";
const ONLY_IN_FILES: &str = "SELECT lower(name), setting, sourcefile FROM pg_catalog.pg_show_all_file_settings() \
    WHERE applied AND lower(name) NOT IN (SELECT lower(name) FROM pg_catalog.pg_settings \
        WHERE source NOT IN ('global', 'database', 'user', 'database user', 'client')) \
    AND lower(name) <> 'application_name'";
const HIDDEN: &str = "SELECT lower(name), source, coalesce(boot_val, '') FROM pg_catalog.pg_settings \
    WHERE source IN ('global', 'database', 'user', 'database user', 'client') \
    AND name NOT IN ('application_name', 'client_encoding')";
const MAY_READ_FILES: &str = "SELECT pg_catalog.has_function_privilege(\
    'pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean)', 'EXECUTE')";
/// In hexadecimal, because it may be in any encoding.
const COMMAND_LINE: &str = "SELECT coalesce(pg_catalog.encode(\
    pg_catalog.pg_read_binary_file('postmaster.opts', 0, 4194304, true), 'hex'), '')";

/// Reads the settings from the server's files and its command line.
pub(super) fn read(context: &Context, server: &mut Server<'_>) -> anyhow::Result<Settings> {
    let mut settings = read_listed(context, server)?;
    match read_command_line(server)? {
        Some(command_line) => settings.override_with(&command_line),
        None => context.say(
            "applications' own settings on the source's command line, such as app.region, are left out; \
             only a superuser can read them, from postmaster.opts",
        ),
    }
    Ok(settings)
}

fn read_command_line(server: &mut Server<'_>) -> anyhow::Result<Option<CommandLine>> {
    if server.value(MAY_READ_FILES)? != "t" {
        return Ok(None);
    }
    let digits = server.value(COMMAND_LINE)?;
    let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(byte).collect();
    Ok(bytes.and_then(|bytes| CommandLine::parse(&String::from_utf8_lossy(&bytes))))
}

/// The settings that SQL shows.
fn read_listed(context: &Context, server: &mut Server<'_>) -> anyhow::Result<Settings> {
    let mut may =
        |test: &str| anyhow::Ok(server.value(&format!("SELECT pg_catalog.{test}"))? == "t");
    let may_list =
        may("has_function_privilege('pg_catalog.pg_show_all_file_settings()', 'EXECUTE')")?;
    if !may("pg_has_role('pg_read_all_settings', 'USAGE')")? {
        context.say("warning: this role cannot read shared_preload_libraries and some other settings; GRANT pg_read_all_settings to import them");
    }
    let query =
        if may_list { format!("{IN_FILES} UNION {ONLY_IN_FILES}") } else { IN_FILES.into() };
    let mut settings = Settings::default();
    for row in server.query(&format!("{query} ORDER BY 1"))? {
        let [name, value, file] = first_row(vec![row])?;
        settings.add(file.ends_with(&format!("/{AUTO_CONF}")), name, value);
    }
    if may_list {
        return Ok(settings);
    }

    context.say(
        "applications' own settings, such as app.region, are imported only from files in the source's data directory; \
         for others, GRANT EXECUTE ON FUNCTION pg_show_all_file_settings to this role",
    );
    let (mut connection, mut unknown) = (None, Vec::new());
    for row in server.query(HIDDEN)? {
        let [name, source, built_in] = first_row(vec![row])?;
        // The client's options apply to a replication connection too.
        if source == "client" {
            unknown.push(name);
            continue;
        }
        let value = show(server, &mut connection, &name)?;
        if value != built_in {
            settings.add(false, name, value);
        }
    }
    crate::checks::warn(
        context,
        "this connection's options hide settings, which are left out",
        &unknown,
    );
    Ok(settings)
}

/// The names of applications' own settings in configuration files, each with whether `ALTER SYSTEM` has set it.
#[derive(Debug, Default)]
pub(super) struct CustomNames(Vec<(String, bool)>);

impl CustomNames {
    /// Those that an earlier run of the import has stored.
    pub fn of(stored: &Settings) -> CustomNames {
        let (configured, altered) = stored.files();
        let mut names = CustomNames::default();
        names.add_file("postgresql.conf", configured.as_bytes());
        names.add_file(AUTO_CONF, altered.as_bytes());
        names
    }

    /// Whether a file of the data directory may have settings.
    pub fn is_configuration(path: &str) -> bool {
        path.ends_with(".conf")
            && !path.ends_with("pg_hba.conf")
            && !path.ends_with("pg_ident.conf")
    }

    pub fn add_file(&mut self, path: &str, content: &[u8]) {
        let text = String::from_utf8_lossy(content);
        let names = text.lines().filter_map(parse_line).map(|(name, _)| name);
        self.0
            .extend(names.filter(|name| name.contains('.')).map(|name| (name, path == AUTO_CONF)));
    }

    /// `settings` with the server's present values of these. A file may be unused, so only its names count.
    pub fn complete(
        &self,
        server: &mut Server<'_>,
        settings: &Settings,
    ) -> anyhow::Result<Settings> {
        let (mut all, mut connection) = (settings.clone(), None);
        for (name, _) in &self.0 {
            // A name has no quotes. Those that the server lists have been read, and perhaps left out.
            let is_unlisted = format!(
                "SELECT CASE WHEN '{name}' NOT IN (SELECT lower(name) FROM pg_catalog.pg_settings) \
                 THEN pg_catalog.pg_settings_get_flags('{name}') IS NOT NULL END"
            );
            if all.get(name).is_some() || server.value(&is_unlisted)? != "t" {
                continue;
            }
            match show(server, &mut connection, name) {
                Ok(value) => all.add(self.0.contains(&(name.clone(), true)), name.clone(), value),
                Err(error) => server.warn(&format!("setting {name} is left out: {error:#}")),
            }
        }
        Ok(all)
    }
}

/// A setting's value on a replication connection, to which those of roles and databases do not apply.
fn show<'a>(
    server: &Server<'a>,
    connection: &mut Option<Connection<'a>>,
    name: &str,
) -> anyhow::Result<String> {
    // After an error a connection is not usable.
    let mut open = connection.take().map_or_else(|| server.replication(), Ok)?;
    let [value] = open.row(&format!("SHOW \"{}\"", name.replace('"', "\"\"")))?;
    *connection = Some(open);
    Ok(value)
}
