//! A stopped source's settings: those of its files, and above them those of its last command line (rule M11).

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::conf::expand;
use crate::context::Context;
use crate::postmaster_opts::CommandLine;
use crate::settings::Settings;

const MAIN_FILE: &str = "postgresql.conf";

pub(super) fn read(context: &Context, pgdata: &Path) -> Settings {
    let command_line = read_command_line(context, pgdata);
    let file = configuration_file(pgdata, &command_line);
    context.say(&format!("reading the settings in {}", file.display()));
    let mut settings = Settings::default();
    settings.configured = read_file(context, &file);
    settings.altered = read_file(context, &pgdata.join("postgresql.auto.conf"));
    let names = Vec::from_iter(command_line.settings.iter().map(|(name, _)| name.as_str()));
    let names = names.join(", ");
    if command_line.is_binary_upgrade {
        // Its options, such as synchronous_commit = off, are not meant for a database in use.
        context.say(&format!(
            "warning: pg_upgrade was the last to start the server, so its usual command line is unknown; \
             these options of that start are left out: {names}"
        ));
    } else if !names.is_empty() {
        context.say(&format!("settings from the server's last command line: {names}"));
        settings.override_with(&command_line);
    }
    settings
}

/// A directory on which no server has started, such as an export, has none.
fn read_command_line(context: &Context, pgdata: &Path) -> CommandLine {
    let path = pgdata.join("postmaster.opts");
    let reason = match fs::read(&path) {
        Ok(bytes) => match CommandLine::parse(&String::from_utf8_lossy(&bytes)) {
            Some(command_line) => return command_line,
            None => "it is not a server's command line".to_owned(),
        },
        Err(error) if error.kind() == ErrorKind::NotFound => return CommandLine::default(),
        Err(error) => error.to_string(),
    };
    context.say(&format!(
        "warning: the settings in {} are left out: {reason}; compare that file with `sixfold settings show`",
        path.display()
    ));
    CommandLine::default()
}

/// Where the server's main configuration file is on this host.
///
/// The data directory may have been moved, copied or mounted elsewhere. Another cluster may then be at the path in `-D`, so
/// that path is followed only to a directory that has a configuration and no data.
fn configuration_file(pgdata: &Path, command_line: &CommandLine) -> PathBuf {
    let given = command_line.directory.as_deref().map(Path::new);
    let separate = given.filter(|directory| {
        directory.is_absolute()
            && directory.join(MAIN_FILE).is_file()
            && !directory.join("PG_VERSION").exists()
    });
    let home = separate.unwrap_or(pgdata);
    let Some(named) = command_line.get("config_file").map(Path::new) else {
        return home.join(MAIN_FILE);
    };
    let inside = given.and_then(|directory| named.strip_prefix(directory).ok());
    let moved = inside.map(|inside| home.join(inside)).filter(|moved| moved.exists());
    // The server's working directory is not recorded, so a relative path can only be tried in the data directory.
    moved.unwrap_or_else(|| pgdata.join(named))
}

fn read_file(context: &Context, file: &Path) -> Vec<(String, String)> {
    let mut settings = Vec::new();
    let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let directory = file.parent().unwrap_or(file);
    expand(("include".to_owned(), name), directory, &mut settings, &mut |path, error| {
        context.say(&format!("warning: the settings in {} are left out: {error}", path.display()));
    });
    settings
}
