//! The settings that move with a database: all but those that describe a host, its WAL or its replication (rule M7).

use std::fs;
use std::path::Path;

use bytes::Bytes;
use compute::catalog::changes::Draft;
use compute::catalog::{Catalog, file};
use compute::server::files::{make_directory, write_file};
use redo::state::Parameters;

use crate::conf::{format_line, parse_line};
use crate::context::Context;
use crate::programs::Programs;
use crate::workspace::{hand_over, list};

/// Beginnings of the names that stay behind, beside those that Sixfold refuses.
const OF_HOST: &[&str] = &[
    "archive_",
    "basebackup_to_shell.",
    "basic_archive.",
    "bonjour",
    "checkpoint_",
    "cluster_name",
    "data_sync_retry",
    "debug_io_direct",
    "default_transaction_read_only",
    "dynamic_shared_memory_type",
    "file_copy_method",
    "fsync",
    "full_page_writes",
    "gss_",
    "hot_standby",
    "huge_page",
    "io_method",
    "krb_",
    "log_destination",
    "log_directory",
    "log_file",
    "log_rotation_",
    "log_truncate_",
    "logging_collector",
    "max_slot_wal_keep_size",
    "max_wal_",
    "min_wal_size",
    "recovery_",
    "shared_buffers",
    "shared_memory_type",
    "ssl",
    "summarize_wal",
    "synchronized_standby_slots",
    "syslog_",
    "unix_socket_",
    "wal_",
];
/// As deep as PostgreSQL follows includes.
const INCLUDE_DEPTH_MAX: u32 = 10;
const INITDB_COMMENT: &str = "# created by initdb ";

type List = Vec<(String, String)>;

/// A cluster's settings. In each list a later one overrides an earlier one.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    /// From `postgresql.conf`; an instance's `--set` overrides them.
    pub configured: List,
    /// From `ALTER SYSTEM`.
    pub altered: List,
    /// The line that records a volume's `initdb` options.
    comment: String,
}

impl Settings {
    pub fn of_volume(catalog: &Catalog) -> Settings {
        let text =
            |number| String::from_utf8_lossy(catalog.file(number).map_or(&[][..], |file| file));
        let parse = |number| text(number).lines().filter_map(parse_line).collect();
        let initial = text(file::INITIAL_SETTINGS);
        let comments = initial.lines().filter(|line| line.starts_with(INITDB_COMMENT));
        let comment = comments.flat_map(|line| [line, "\n"]).collect();
        Settings {
            configured: parse(file::INITIAL_SETTINGS),
            altered: parse(file::AUTO_CONF),
            comment,
        }
    }

    /// Debian keeps `postgresql.conf` elsewhere; the last start's command line says where.
    pub fn of_directory(context: &Context, pgdata: &Path) -> Settings {
        let options = fs::read_to_string(pgdata.join("postmaster.opts")).unwrap_or_default();
        let named = options.split('"').find_map(|word| word.strip_prefix("config_file="));
        let mut settings = Settings::default();
        read(
            context,
            &pgdata.join(named.unwrap_or("postgresql.conf")),
            0,
            &mut settings.configured,
        );
        read(context, &pgdata.join("postgresql.auto.conf"), 0, &mut settings.altered);
        settings
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        let mut all = self.configured.iter().chain(&self.altered);
        all.rfind(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.configured.retain(|(known, _)| known != name);
        self.configured.push((name.to_owned(), value.to_owned()));
    }

    /// Adds what the cluster last ran with, wherever it was set.
    pub fn set_parameters(&mut self, parameters: &Parameters) {
        for (name, value) in [
            ("max_connections", parameters.max_connections),
            ("max_prepared_transactions", parameters.max_prepared_xacts),
            ("max_locks_per_transaction", parameters.max_locks_per_xact),
            ("max_worker_processes", parameters.max_worker_processes),
            ("track_commit_timestamp", parameters.track_commit_timestamp.into()),
        ] {
            self.set(name, &value.to_string());
        }
        if parameters.wal_level == 2 {
            self.set("wal_level", "logical");
        }
    }

    /// Keeps a copy from consuming the changes that the original's subscriptions wait for.
    pub fn pause_subscriptions(&mut self) {
        self.altered.push(("max_logical_replication_workers".to_owned(), "0".to_owned()));
    }

    /// Removes the settings of a host; returns their names.
    pub fn keep_portable(&mut self) -> Vec<String> {
        self.retain(&mut |name, value| {
            let is_hosts =
                name != "wal_level" && OF_HOST.iter().any(|start| name.starts_with(start));
            !is_hosts && compute::server::settings::check(name, value).is_ok()
        })
    }

    /// Removes the settings that these programs refuse, with a warning.
    pub fn keep_accepted(&mut self, programs: &Programs<'_>) -> anyhow::Result<()> {
        let directory = programs.workspace.join("settings");
        make_directory(&directory)?;
        let accepts = |text: &str| -> anyhow::Result<bool> {
            write_file(&directory.join("postgresql.conf"), text.as_bytes())?;
            hand_over(programs.context, &directory)?;
            let mut command = programs.command("postgres");
            let outcome = programs.run(command.args(["-C", "work_mem", "-D"]).arg(&directory));
            match outcome {
                Err(error) if !error.to_string().contains("contains errors") => Err(error),
                outcome => Ok(outcome.is_ok()),
            }
        };
        if accepts(&(lines(&self.configured) + &lines(&self.altered)))? {
            return Ok(());
        }
        let mut failure = None;
        let refused = self.retain(&mut |name, value| {
            accepts(&format_line(name, value)).unwrap_or_else(|error| {
                failure = Some(error);
                true
            })
        });
        failure.map_or(Ok(()), Err)?;
        let (version, names) = (programs.version, refused.join(", "));
        programs.context.say(&format!("warning: PostgreSQL {version} on this host refuses these settings, which are left out: {names}"));
        Ok(())
    }

    fn retain(&mut self, keep: &mut dyn FnMut(&str, &str) -> bool) -> Vec<String> {
        let mut removed = Vec::new();
        for list in [&mut self.configured, &mut self.altered] {
            removed.extend(
                list.extract_if(.., |(name, value)| !keep(name, value)).map(|(name, _)| name),
            );
        }
        removed.sort();
        removed.dedup();
        removed
    }

    /// The libraries that a server loads because of them.
    pub fn libraries(&self) -> Vec<String> {
        let lists =
            ["shared_preload_libraries", "session_preload_libraries"].map(|name| self.get(name));
        let names = lists.into_iter().flatten().flat_map(|list| list.split(','));
        names
            .map(|name| name.trim().trim_matches('"').to_owned())
            .filter(|name| !name.is_empty())
            .collect()
    }

    /// Only the named settings, as one file.
    pub fn file_of(&self, names: &[&str]) -> String {
        names.iter().filter_map(|name| Some(format_line(name, self.get(name)?))).collect()
    }

    /// `postgresql.conf` and `postgresql.auto.conf`.
    pub fn files(&self) -> (String, String) {
        (lines(&self.configured) + &self.comment, lines(&self.altered))
    }

    pub fn store(&self, catalog: &mut Catalog, draft: &mut Draft) {
        let (configured, altered) = self.files();
        catalog.put_file(draft, file::INITIAL_SETTINGS, Bytes::from(configured));
        // An empty page would read as a missing one.
        let header = "# Do not edit this file manually!\n";
        catalog.put_file(draft, file::AUTO_CONF, Bytes::from(format!("{header}{altered}")));
    }
}

fn lines(list: &List) -> String {
    list.iter().map(|(name, value)| format_line(name, value)).collect()
}

fn read(context: &Context, path: &Path, depth: u32, into: &mut List) {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) => {
            return context.say(&format!(
                "warning: the settings in {} are left out: {error}",
                path.display()
            ));
        }
    };
    for (name, value) in String::from_utf8_lossy(&text).lines().filter_map(parse_line) {
        let named = path.with_file_name("").join(&value);
        let included = match name.as_str() {
            "include_if_exists" if !named.exists() => Vec::new(),
            "include" | "include_if_exists" => vec![named],
            "include_dir" => {
                let names = list(&named).unwrap_or_default().into_iter();
                names
                    .filter(|name| name.ends_with(".conf") && !name.starts_with('.'))
                    .map(|name| named.join(name))
                    .collect()
            }
            _ => {
                into.retain(|(known, _)| *known != name);
                into.push((name, value));
                continue;
            }
        };
        for path in included.iter().filter(|_| depth < INCLUDE_DEPTH_MAX) {
            read(context, path, depth + 1, into);
        }
    }
}
