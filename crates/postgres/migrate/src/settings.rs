//! The settings that move with a database: all but those that describe a host, its WAL or its replication (rule M7).

use bytes::Bytes;
use compute::catalog::changes::Draft;
use compute::catalog::{Catalog, file};
use compute::server::conf::{format_line, parse_line};
use compute::server::effective::{Effective, Origin};
use compute::server::files::{make_directory, write_file};
use compute::server::parameters::Record;
use redo::state::Parameters;

use crate::postmaster_opts::CommandLine;
use crate::programs::{Failed, Programs};
use crate::workspace::hand_over;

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
/// PostgreSQL accepts no smaller `max_locks_per_transaction`.
const LOCKS_MIN: u32 = 10;
const INITDB_COMMENT: &str = "# created by initdb ";

type List = Vec<(String, String)>;

/// A cluster's settings. In each list a later one overrides an earlier one.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    /// From `postgresql.conf`; an instance's `--set` overrides them.
    pub configured: List,
    /// From `ALTER SYSTEM`.
    pub altered: List,
    /// The parameters that a volume's writers have recorded, which lie between the two.
    recorded: Record,
    /// Whether a volume that stores them begins as a copy that is not activated.
    pub is_copy: bool,
    /// The line that records a volume's `initdb` options.
    comment: String,
}

impl Settings {
    /// What a volume stores, to be stored in another.
    pub fn of_volume(catalog: &Catalog) -> Settings {
        let text =
            |number| String::from_utf8_lossy(catalog.file(number).map_or(&[][..], |file| file));
        let parse = |number| text(number).lines().filter_map(parse_line).collect();
        let initial = text(file::INITIAL_SETTINGS);
        let comments = initial.lines().filter(|line| line.starts_with(INITDB_COMMENT));
        let comment = comments.flat_map(|line| [line, "\n"]).collect();
        let altered = compute::activation::unmarked(text(file::AUTO_CONF).as_bytes());
        Settings {
            configured: parse(file::INITIAL_SETTINGS),
            altered: String::from_utf8_lossy(&altered).lines().filter_map(parse_line).collect(),
            recorded: Record::of(catalog),
            is_copy: false,
            comment,
        }
    }

    /// What a volume's writer ran with, without Sixfold's own values, for a server outside Sixfold.
    /// Also returns the names that stay with the volume's hosts.
    pub fn effective(catalog: &Catalog) -> (Settings, Vec<String>) {
        let comment = Settings::of_volume(catalog).comment;
        let (mut settings, mut left_out) =
            (Settings { comment, ..Settings::default() }, Vec::new());
        for entry in Effective::of_volume(catalog).entries() {
            match entry.origin {
                Origin::Default | Origin::Fixed => {}
                _ if entry.left_out.is_some() => left_out.push(entry.name.clone()),
                Origin::AlterSystem => {
                    settings.altered.push((entry.name.clone(), entry.value.clone()))
                }
                _ => settings.set(&entry.name, &entry.value),
            }
        }
        (settings, left_out)
    }

    /// Takes the settings of a server's command line, which override `ALTER SYSTEM` too.
    pub fn override_with(&mut self, command_line: &CommandLine) {
        for (name, value) in &command_line.settings {
            self.altered.retain(|(known, _)| known != name);
            self.set(name, value);
        }
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        let mut all = self.configured.iter().chain(&self.altered);
        all.rfind(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.configured.retain(|(known, _)| known != name);
        self.configured.push((name.to_owned(), value.to_owned()));
    }

    /// Adds a setting from `ALTER SYSTEM`, or else from the configuration.
    pub fn add(&mut self, is_altered: bool, name: String, value: String) {
        let list = if is_altered { &mut self.altered } else { &mut self.configured };
        list.push((name, value));
    }

    /// Adds what the cluster last ran with, wherever it was set.
    pub fn set_parameters(&mut self, parameters: &Parameters) {
        // No server has started on an export, or on its import, yet. Its limits are placeholders.
        if parameters.max_locks_per_xact < LOCKS_MIN {
            return;
        }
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
        let (version, names) = (programs.version, self.remove_refused(programs)?.join(", "));
        if !names.is_empty() {
            programs.context.say(&format!("warning: PostgreSQL {version} on this host refuses these settings, which are left out: {names}"));
        }
        Ok(())
    }

    /// The parameters that the instances of this cluster or volume are given, and will be given again.
    pub fn parameters_of(&self, name: &str) -> Settings {
        let own = self.recorded.entries().filter(|(.., owner)| owner.name() == name);
        let configured = own.map(|(name, value, _)| (name.to_owned(), value.to_owned())).collect();
        Settings { configured, ..Settings::default() }
    }

    /// Removes the settings that these programs refuse; returns their names.
    pub fn remove_refused(&mut self, programs: &Programs<'_>) -> anyhow::Result<Vec<String>> {
        let directory = programs.workspace.join("settings");
        make_directory(&directory)?;
        let load = |text: &str| {
            write_file(&directory.join("postgresql.conf"), text.as_bytes())?;
            hand_over(programs.context, &directory)?;
            let mut command = programs.command("postgres");
            programs.run(command.args(["-C", "work_mem", "-D"]).arg(&directory))
        };
        let is_refusal = |failed: &Failed| failed.status.code() == Some(1);
        let accepts = |text: &str| match load(text) {
            // The settings are the cause only if it works without them. They may have changed the message's language.
            Err(error) if error.downcast_ref().is_some_and(is_refusal) => load("").map(|_| false),
            outcome => outcome.map(|_| true),
        };
        let recorded: String =
            self.recorded.entries().map(|(name, value, _)| format_line(name, value)).collect();
        if accepts(&(lines(&self.configured) + &recorded + &lines(&self.altered)))? {
            return Ok(Vec::new());
        }
        let mut failure = None;
        let refused = self.retain(&mut |name, value| {
            accepts(&format_line(name, value)).unwrap_or_else(|error| {
                failure = Some(error);
                true
            })
        });
        failure.map_or(Ok(refused), Err)
    }

    fn retain(&mut self, keep: &mut dyn FnMut(&str, &str) -> bool) -> Vec<String> {
        let mut removed = Vec::new();
        for list in [&mut self.configured, &mut self.altered] {
            removed.extend(
                list.extract_if(.., |(name, value)| !keep(name, value)).map(|(name, _)| name),
            );
        }
        self.recorded.retain(|name, value| {
            let is_kept = keep(name, value);
            removed.extend((!is_kept).then(|| name.to_owned()));
            is_kept
        });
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
        if self.recorded != Record::default() {
            catalog.put_file(draft, file::PARAMETERS, Bytes::from(self.recorded.encode()));
        }
        // An empty page would read as a missing one.
        let header = "# Do not edit this file manually!\n";
        let altered = Bytes::from(format!("{header}{altered}"));
        let altered = if self.is_copy { compute::activation::marked(&altered) } else { altered };
        catalog.put_file(draft, file::AUTO_CONF, altered);
    }
}

pub(crate) fn lines(list: &List) -> String {
    list.iter().map(|(name, value)| format_line(name, value)).collect()
}

/// The least that a stock server needs to start on WAL segments of this size, where its defaults are too small.
pub(crate) fn for_wal_segments(segment_size: u32) -> List {
    let least = 2 * (segment_size >> 20);
    let defaults = [("min_wal_size", 80), ("max_wal_size", 1024)].into_iter();
    let too_small = defaults.filter(|(_, megabytes)| *megabytes < least);
    too_small.map(|(name, _)| (name.to_owned(), format!("{least}MB"))).collect()
}
