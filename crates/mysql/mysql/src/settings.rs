//! The server's settings: defaults, the user's, and those that durability rests on (rule M4).

use anyhow::{Context as _, bail, ensure};

use crate::dialect::{self, Change, Dialect, Options, Reader};
use crate::replica_settings::{self, ReplicaSettings};

/// Options with these words are meant for the writer's replication from other servers.
const NOT_FOR_REPLICAS: [&str; 4] =
    ["replicate_", "master_info_file", "relay_log_in", "semi_sync_replica"];

/// These change what DDL does, and the binary log leaves them out.
const UNLOGGED: [&str; 5] = ["old", "default_regex", "default_week", "div_prec", ROW_FORMAT];
const ROW_FORMAT: &str = "innodb_default_row_format";

/// The daemon decides from these whether a server has a binary log. `binlog_format=OFF` is Aurora's spelling.
const BINLOG_SWITCHES: [&str; 4] = ["log_bin", "skip_log_bin", "disable_log_bin", "binlog_format"];

/// The file takes no space, and a large one means few page writes.
const LOG_BYTES_DEFAULT: u64 = 1 << 30;
const LOG_BYTES_MIN: u64 = 8 << 20;
/// The server accepts these before any option's name.
const PREFIXES: [&str; 7] =
    ["plugin_", "loose_", "skip_", "disable_", "enable_", "maximum_", "autoset_"];

fn normalized(name: &str) -> String {
    name.trim().trim_start_matches('-').to_ascii_lowercase().replace('-', "_")
}

fn means_the_same(given: &str, fixed: &str) -> bool {
    let spellings: &[&str] = match fixed {
        "1" => &["1", "on", "true"],
        "0" | "OFF" => &["0", "off", "false"],
        other => &[other],
    };
    spellings.iter().any(|spelling| given.trim().eq_ignore_ascii_case(spelling))
}

/// Whether the server is given a parameter of this name as it is.
#[doc(hidden)]
#[must_use]
pub fn is_for_server(name: &str) -> bool {
    !is_only_on_aws(name)
        && !name.starts_with(replica_settings::PREFIX)
        && !BINLOG_SWITCHES.contains(&name)
}

/// Whether this setting turns the binary log on or off, if it does either.
fn switches_binlog(name: &str, value: &str) -> Option<bool> {
    let [is_on, is_off] = ["1", "0"].map(|fixed| means_the_same(value, fixed));
    match name {
        "log_bin" if is_on || is_off => Some(is_on),
        "skip_log_bin" | "disable_log_bin" if is_on || value.is_empty() => Some(false),
        "binlog_format" if is_off => Some(false),
        _ => None,
    }
}

/// Whether a writer with these settings keeps a binary log.
#[doc(hidden)]
pub fn keeps_binlog<'a>(given: impl Iterator<Item = (&'a str, &'a str)>) -> bool {
    given
        .filter_map(|(name, value)| switches_binlog(&normalized(name), value))
        .last()
        .unwrap_or(true)
}

fn is_only_on_aws(name: &str) -> bool {
    ["aurora_", "aws_", "rds.", "server_audit_logs_upload"]
        .iter()
        .any(|start| name.starts_with(start))
}

/// Checks a user's setting for MariaDB. Whether the server knows the name is found out when it starts.
///
/// # Errors
/// When it would break durability or supervision; the message names it and says why.
pub fn check(name: &str, value: &str) -> anyhow::Result<()> {
    check_in(dialect::MARIADB, name, value)
}

/// The same for the server of this series.
#[doc(hidden)]
pub fn check_for(series: &str, name: &str, value: &str) -> anyhow::Result<()> {
    check_in(dialect::of_version(series), name, value)
}

fn check_in(dialect: &Dialect, name: &str, value: &str) -> anyhow::Result<()> {
    let (full, options) = (normalized(name), &dialect.options);
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.".contains(c);
    ensure!(!full.is_empty() && full.chars().all(is_plain), "`{name}` is not a setting's name");
    ensure!(!value.contains('\0'), "the value of {name} contains a NUL character");
    if switches_binlog(&full, value).is_some() {
        return Ok(());
    }
    if full.starts_with(replica_settings::PREFIX) {
        return ReplicaSettings::default().set(&full, value);
    }
    if is_only_on_aws(&full) {
        ensure!(
            means_the_same(value, "0"),
            "cannot set {name}: it exists only on AWS, and can only be off"
        );
        return Ok(());
    }
    ensure!(
        full != "time_zone",
        "{} calls it default_time_zone; give an offset such as +00:00",
        dialect.name
    );
    if options.log_size == Some(&full) {
        return log_bytes(value).map(drop);
    }
    let mut bare = full.as_str();
    while let Some(rest) = PREFIXES.iter().find_map(|prefix| bare.strip_prefix(prefix)) {
        bare = rest;
    }
    // The server also accepts any unambiguous start of a name.
    let meant = options.fixed.iter().filter(|(fixed, ..)| fixed.starts_with(bare));
    if let Some((fixed, kept, _, why)) = meant.min_by_key(|(fixed, ..)| fixed.len()) {
        let is_kept = full == *fixed && means_the_same(value, kept);
        ensure!(is_kept, "cannot set {name}: {fixed} is always {kept}, because {why}");
    }
    let is_meant = |names: &[&str]| names.iter().any(|reserved| reserved.starts_with(bare));
    match options.reserved.iter().find(|(names, _)| is_meant(names)) {
        Some((_, why)) if !options.fixed.iter().any(|(fixed, ..)| *fixed == full) => {
            bail!("cannot set {name}: {why}")
        }
        _ => Ok(()),
    }
}

fn log_bytes(value: &str) -> anyhow::Result<u64> {
    let bytes = input::size::parse(value).map_err(|why| anyhow::anyhow!("{why}"));
    let bytes = bytes.context("invalid innodb_log_file_size")?;
    ensure!(
        (LOG_BYTES_MIN..=512 << 30).contains(&bytes),
        "innodb_log_file_size must be from 8M to 512G"
    );
    Ok(bytes.next_multiple_of(1 << 20))
}

/// The user's settings, checked.
#[derive(Clone)]
pub(crate) struct Settings {
    options: &'static Options,
    reader: &'static Reader,
    given: Vec<(String, String)>,
    /// The size of InnoDB's log file.
    pub log_bytes: u64,
    pub replica: ReplicaSettings,
    pub keeps_binlog: bool,
}

impl Settings {
    pub fn new(dialect: &'static Dialect, given: &[(String, String)]) -> anyhow::Result<Settings> {
        given.iter().try_for_each(|(name, value)| check_in(dialect, name, value))?;
        let keeps_binlog = keeps_binlog(given.iter().map(|(name, value)| (&**name, &**value)));
        let given = given.iter().map(|(name, value)| (normalized(name), value.clone()));
        let (given, others): (_, Vec<_>) = given.partition(|(name, _)| is_for_server(name));
        let mut replica = ReplicaSettings::default();
        for (name, value) in
            others.iter().filter(|(name, _)| name.starts_with(replica_settings::PREFIX))
        {
            replica.set(name, value)?;
        }
        let (options, reader) = (&dialect.options, &dialect.reader);
        let mut settings = Settings {
            options,
            reader,
            given,
            log_bytes: LOG_BYTES_DEFAULT,
            replica,
            keeps_binlog,
        };
        let log_size = options.log_size.and_then(|name| settings.get(name));
        settings.log_bytes = log_size.map_or(Ok(LOG_BYTES_DEFAULT), log_bytes)?;
        Ok(settings)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.given.iter().rev().find(|(given, _)| given == name).map(|(_, value)| value.as_str())
    }

    /// Whether a server of this series would make a certificate for itself, or admit no client without one.
    pub fn makes_certificate(&self, series: &str) -> bool {
        let decides =
            |name: &str| ["ssl", "ssl_cert", "ssl_key"].iter().any(|end| name.ends_with(end));
        let is_required =
            self.get("require_secure_transport").is_some_and(|value| means_the_same(value, "1"));
        self.options
            .certificate_optional_in
            .is_some_and(|optional| series != optional || is_required)
            && !self.given.iter().any(|(name, _)| decides(name))
    }

    /// Whether DDL may give other rows here than on an instance with other settings.
    pub fn changes_ddl(&self) -> bool {
        self.given.iter().any(|(name, _)| {
            UNLOGGED.iter().any(|start| name.trim_start_matches("loose_").starts_with(start))
        })
    }

    /// Whether the event scheduler is on.
    pub fn runs_events(&self) -> bool {
        self.switch("event_scheduler").unwrap_or(self.options.runs_events)
    }

    /// Whether the user has turned this option on or off, in any spelling.
    pub fn switch(&self, option: &str) -> Option<bool> {
        let mut given =
            self.given.iter().rev().map(|(name, value)| (name.trim_start_matches("loose_"), value));
        let is_meant = |name: &str| name.len() > 1 && option.starts_with(name);
        given.find_map(|(name, value)| match name.split_once('_') {
            Some(("skip" | "disable", rest)) if is_meant(rest) => Some(false),
            Some(("enable", rest)) if is_meant(rest) => Some(means_the_same(value, "1")),
            _ => is_meant(name).then(|| means_the_same(value, "1")),
        })
    }

    /// The options of a server. Later ones win.
    pub fn arguments(&self, series: &str, is_replica: bool) -> Vec<String> {
        let applies =
            |name: &str| !is_replica || !NOT_FOR_REPLICAS.iter().any(|word| name.contains(word));
        let given = self.given.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let log_bytes = self.log_bytes.to_string();
        let (defaults, of_role) = if is_replica {
            (self.reader.defaults, [self.reader.locked, self.reader.fixed].concat())
        } else {
            (&[][..], self.options.writer.to_vec())
        };
        let is_audited = |[(_, plugin), _]: &[(&str, &str); 2]| {
            given.clone().any(|(name, _)| name.starts_with(plugin))
                && !given
                    .clone()
                    .any(|(name, value)| name.starts_with("plugin_load") && value.contains(plugin))
        };
        let audit = self.options.audit.filter(is_audited).into_iter().flatten();
        let is_given = |(name, value): (&str, &str)| {
            self.get(name).is_some_and(|given| means_the_same(given, value))
        };
        let implied = self.options.implied.iter().filter(|(setting, _)| is_given(*setting));
        let defaults = self
            .options
            .defaults
            .iter()
            .chain(defaults)
            .copied()
            .chain(audit)
            .chain(implied.map(|(_, default)| *default))
            .filter(|(name, _)| is_in(series, name));
        let log = self.options.log_size.map(|name| (name, log_bytes.as_str()));
        let all = defaults
            .chain(given.clone().filter(|(name, _)| applies(name)))
            .chain(fixed(series))
            .chain(of_role);
        all.chain(log).chain([("relay_log", "relay")]).map(option).collect()
    }

    /// The options of the server that creates the system tables.
    pub fn creation_arguments(&self, series: &str) -> Vec<String> {
        let lasting = ["lower_case_table_names", "character_set_server", "collation_server"];
        let given = lasting.into_iter().filter_map(|name| Some((name, self.get(name)?)));
        let innodb = fixed(series).filter(|(name, _)| name.starts_with("innodb_"));
        self.options.creation.iter().copied().chain(given).chain(innodb).map(option).collect()
    }
}

/// Sixfold's defaults, then the user's settings, then the fixed values.
#[must_use]
pub fn layers<'a>(
    series: &str,
    given: impl Iterator<Item = (&'a str, &'a str)>,
) -> [Vec<(String, String)>; 3] {
    let owned = |(name, value): (&str, &str)| (normalized(name), value.to_owned());
    let exists = |(name, _): &(&str, &str)| is_in(series, name);
    let options = &dialect::of_version(series).options;
    let log = options.log_size.map(|name| (name.to_owned(), LOG_BYTES_DEFAULT.to_string()));
    let defaults = options.defaults.iter().copied().filter(exists).map(owned).chain(log);
    let given: Vec<_> = given.map(owned).collect();
    let has_binlog = keeps_binlog(given.iter().map(|(name, value)| (&**name, &**value)));
    let fixed = fixed(series).filter(|(name, _)| has_binlog || !BINLOG_SWITCHES.contains(name));
    [defaults.collect(), given, fixed.map(owned).collect()]
}

fn fixed<'a>(series: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let all = dialect::of_version(series).options.fixed.iter();
    all.map(|(name, value, ..)| (*name, *value)).filter(|(name, _)| is_in(series, name))
}

fn option((name, value): (&str, &str)) -> String {
    format!("--{}={value}", name.replace('_', "-"))
}

fn is_in(series: &str, name: &str) -> bool {
    dialect::of_version(series)
        .options
        .only_in
        .iter()
        .all(|(only, names)| *only == series || names.split(' ').all(|own| own != name))
}

/// The variables that `SET` must refuse.
pub(crate) fn locked(series: &str, is_replica: bool) -> Vec<&'static str> {
    let Dialect { options, reader, .. } = dialect::of_version(series);
    let dynamic = options
        .fixed
        .iter()
        .filter(|(name, _, change, _)| *change == Change::AtRunTime && is_in(series, name));
    let of_role =
        reader.locked.iter().map(|(name, _)| *name).chain(reader.also_locked.iter().copied());
    let of_role = of_role.chain([ROW_FORMAT]).filter(|_| is_replica);
    let at_start = options.log_size.into_iter().chain(options.inherited);
    dynamic.map(|(name, ..)| *name).chain(at_start).chain(of_role).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_that_breaks_durability_is_refused_in_every_spelling() {
        for (name, value) in [
            ("sync_binlog", "0"),
            ("SYNC-BINLOG", "100"),
            ("sync_binl", "0"),
            ("loose-innodb-flush-log-at-trx-commit", "2"),
            ("log-bin", "elsewhere"),
            ("binlog_format", "MIXED"),
            ("skip_sync_frm", "1"),
            ("binlog-ignore-db", "shop"),
            ("skip-grant-tables", "1"),
            ("plugin-innodb-data-home-dir", "/tmp"),
            ("file_key_management_filename", "keys"),
            ("innodb_log_file_size", "1M"),
            ("a b", "1"),
            ("sixfold.replica_hold_time", "8d"),
            ("sixfold.replica_hold_percent", "91"),
            ("sixfold.replica_hold", "1"),
        ] {
            let error = check(name, value).expect_err(name).to_string();
            assert!(error.contains(name), "{error}");
        }
    }

    #[test]
    fn mysql_has_its_own_fixed_and_reserved_settings() {
        for (name, value) in [
            ("innodb_redo_log_encrypt", "ON"),
            ("loose-innodb-doublewrite", "DETECT_ONLY"),
            ("skip_innodb_log_checksums", "1"),
            ("disabled_storage_engines", ""),
            ("innodb_directories", "/tmp"),
            ("persisted_globals_load", "ON"),
            ("innodb_log_file_size", "8M"),
        ] {
            let error = check_for("8.4", name, value).expect_err(name).to_string();
            assert!(error.contains(name), "{error}");
        }
        for (name, value) in
            [("innodb_undo_log_truncate", "1"), ("gtid_mode", "ON"), ("innodb_doublewrite", "0")]
        {
            check_for("9.7", name, value).expect(name);
        }
    }

    #[test]
    fn innodb_always_enforces_the_foreign_keys_of_9_7() {
        for (name, value) in
            [("innodb_native_foreign_keys", "OFF"), ("skip-innodb-native-foreign-keys", "1")]
        {
            let error = check_for("9.7", name, value).expect_err(name).to_string();
            assert!(error.contains("REPLACE"), "{error}");
        }
        check_for("9.7", "enable_cascade_triggers", "ON").expect_err("it would have no effect");
        let settings = Settings::new(dialect::of_version("9.7"), &[]).expect("valid");
        let option = "--innodb-native-foreign-keys=1".to_owned();
        let is_given = |series| settings.arguments(series, false).contains(&option);
        assert_eq!(["8.4", "9.7"].map(is_given), [false, true]);
    }

    #[test]
    fn gtids_bring_the_setting_that_they_need_in_every_spelling() {
        for name in ["gtid_mode", "gtid-mode", "GTID_MODE"] {
            let given = [(name.to_owned(), "ON".to_owned())];
            let settings = Settings::new(dialect::of_version("8.4"), &given).expect(name);
            let needed = "--enforce-gtid-consistency=ON".to_owned();
            assert!(settings.arguments("8.4", false).contains(&needed), "{name}");
        }
    }

    #[test]
    fn the_binary_log_is_turned_off_in_every_spelling_and_the_last_one_counts() {
        for off @ (name, value) in [
            ("log_bin", "OFF"),
            ("LOG-BIN", "0"),
            ("skip-log-bin", "1"),
            ("disable_log_bin", ""),
            ("binlog_format", "off"),
        ] {
            check(name, value).expect(name);
            assert!(!keeps_binlog([off].into_iter()), "{name}");
            assert!(keeps_binlog([off, ("log_bin", "ON")].into_iter()), "{name}");
        }
    }

    #[test]
    fn other_settings_and_the_fixed_values_are_accepted() {
        for (name, value) in [
            ("sync_binlog", "1"),
            ("innodb_doublewrite", "OFF"),
            ("innodb_read_only", "0"),
            ("binlog_format", "row"),
            ("log_bin_compress", "1"),
            ("innodb-buffer-pool-size", "1G"),
            ("skip_name_resolve", "1"),
            ("general_log", "1"),
            ("sixfold.replica_hold_time", "90min"),
            ("sixfold.replica_compare_interval", "0"),
            ("plugin_dir", "/usr/lib"),
        ] {
            check(name, value).expect(name);
        }
    }
}
