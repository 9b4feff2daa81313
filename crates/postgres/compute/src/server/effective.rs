//! A volume's effective settings: every value from every source, with its origin. Pure.
//!
//! - D130: every server's `postgresql.conf`, an export's settings and `sixfold settings show` come from [`Effective`].
//!   Its layers are the variants of [`Origin`], and a later one overrides an earlier one.

use std::fmt;

use pgwal::{ControlFile, Version};
use registry::{EngineProfile, InstanceRole};

use crate::catalog::{Catalog, file, origins};
use crate::server::conf::{format_line, parse_line, unquoted};
use crate::server::copy_mark;
use crate::server::parameters::{Given, Record, TEMPORARY_SERVER};
use crate::server::settings::{
    self, DEFAULTS, INITDB_LINE, LOGICAL_REPLICATION, NOT_BACKED_UP, ONLY_ON_AWS, Refused,
    SPARE_SLOTS,
};

/// Enclose the inherited parameters in `postgresql.conf`, so that they can change while the server runs.
const INHERITED_BEGIN: &str = "# Parameters inherited from the volume's source:\n";
const INHERITED_END: &str = "# This instance's parameters:\n";
/// Beginnings of the names that describe the source's hosts, and are not inherited.
const OF_SOURCE_HOST: &[&str] = &[
    "cluster_name",
    "huge_page",
    "krb_server_keyfile",
    "log_directory",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_crl_",
    "ssl_dh_params_file",
    "ssl_key_file",
    "ssl_passphrase_command",
    "unix_socket_",
];
/// The source's values may not fit into the memory of a copy's class.
const OF_SOURCE_CLASS: [&str; 3] =
    ["effective_cache_size", "maintenance_work_mem", "shared_buffers"];
/// A server with less than its source had may fail to start on the data, or to read all of it.
const LIMITS_OF_DATA: [&str; 2] = ["max_locks_per_transaction", "max_prepared_transactions"];

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// Sixfold's defaults.
    Default,
    /// What `initdb` chose when the volume was created.
    Initdb,
    /// The configuration of the server that was imported.
    Import,
    /// A default of the instance's class.
    Class,
    /// A parameter of the named cluster or volume, of which this one is a copy or another region.
    Inherited(String),
    /// A cluster's parameter, or `--set`.
    Parameter,
    /// What the data needs at least.
    Required,
    /// `ALTER SYSTEM`.
    AlterSystem,
    /// The server's command line.
    Fixed,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Origin::Default => "default",
            Origin::Initdb => "initdb",
            Origin::Import => "import",
            Origin::Class => "instance class",
            Origin::Inherited(source) => return write!(f, "inherited from {source}"),
            Origin::Parameter => "parameter",
            Origin::Required => "required",
            Origin::AlterSystem => "ALTER SYSTEM",
            Origin::Fixed => "fixed",
        })
    }
}

/// One value of one setting.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// In lower case.
    pub name: String,
    /// Without quotes.
    pub value: String,
    /// Its source.
    pub origin: Origin,
    /// Why no server gets it, if that is so.
    pub left_out: Option<&'static str>,
}

/// See the module's description.
#[derive(Clone, Debug, Default)]
pub struct Effective {
    entries: Vec<Entry>,
}

impl Effective {
    /// The settings of a writer that is given these parameters.
    #[must_use]
    pub fn new(catalog: &Catalog, given: &Given) -> Effective {
        let text =
            |number| String::from_utf8_lossy(catalog.file(number).map_or(&[][..], |file| file));
        let altered = copy_mark::unmarked(text(file::AUTO_CONF).as_bytes());
        let (initial, altered) = (text(file::INITIAL_SETTINGS), String::from_utf8_lossy(&altered));
        let (version, record) = (catalog.dialect().version, Record::of(catalog));
        let mut all = Effective::default();

        for (name, value) in DEFAULTS {
            all.add(name, unquoted(value), Origin::Default);
        }
        all.add_lines(NOT_BACKED_UP, &Origin::Default);
        all.add_lines(settings::defaults_of(version), &Origin::Default);
        let is_created = initial.lines().any(|line| line.starts_with(INITDB_LINE));
        all.add_lines(&initial, if is_created { &Origin::Initdb } else { &Origin::Import });
        for (name, value) in
            given.size.iter().flat_map(|size| size.defaults(&EngineProfile::POSTGRESQL))
        {
            all.add(name, &value, Origin::Class);
        }
        all.entries.extend(inherited(&record, given));
        for (name, value) in &given.values {
            all.add(name, value, Origin::Parameter);
        }

        all.add_required(catalog, version);
        let logical = all.get(LOGICAL_REPLICATION).map(|entry| entry.value.as_str());
        if settings::value_of(&[&altered], LOGICAL_REPLICATION)
            .or(logical)
            .is_some_and(settings::is_on)
        {
            all.add("wal_level", "logical", Origin::Required);
        }
        if given.get(TEMPORARY_SERVER).is_some_and(settings::is_on) {
            let source = Effective::of_volume(catalog);
            for name in LIMITS_OF_DATA {
                all.raise(name, source.number(name).unwrap_or(0));
            }
        }
        all.add_lines(&altered, &Origin::AlterSystem);
        let fixed = settings::owned(InstanceRole::Writer).copied();
        for (name, value) in fixed.chain(settings::owned_in(version)) {
            let (name, value) = (name.to_owned(), value.to_owned());
            all.entries.push(Entry { name, value, origin: Origin::Fixed, left_out: None });
        }
        all
    }

    /// The settings of a copy that has no parameters of its own.
    #[must_use]
    pub fn of_volume(catalog: &Catalog) -> Effective {
        Effective::new(catalog, &Given::default())
    }

    /// All values, the weakest first.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The value that counts; `None` leaves PostgreSQL's default.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Entry> {
        self.entries.iter().rfind(|entry| entry.name == name && entry.left_out.is_none())
    }

    /// `postgresql.conf`. It has the parameters as the instance got them, so that the server reads their includes.
    ///
    /// # Errors
    /// When one of those is refused.
    pub(crate) fn configuration(&self, parameters: &[(String, String)]) -> Result<String, Refused> {
        let lines = |is_wanted: &dyn Fn(&Entry) -> bool| {
            lines(self.entries.iter().filter(|entry| is_wanted(entry)))
        };
        // The other defaults are in every file.
        let is_of_version = |entry: &Entry| entry.origin == Origin::Default && !is_common(entry);
        let below = [
            lines(&is_of_version),
            lines(&|entry| matches!(entry.origin, Origin::Initdb | Origin::Import | Origin::Class)),
            INHERITED_BEGIN.to_owned(),
            lines(&|entry| matches!(entry.origin, Origin::Inherited(_))),
            INHERITED_END.to_owned(),
        ];
        let required = lines(&|entry| entry.origin == Origin::Required);
        Ok(settings::configuration_over(&below.concat(), parameters)? + &required)
    }

    fn add(&mut self, name: &str, value: &str, origin: Origin) {
        let left_out = settings::refusal(name, value)
            .or(settings::is_only_on_aws(name).then_some(ONLY_ON_AWS));
        self.entries.push(Entry { name: name.into(), value: value.into(), origin, left_out });
    }

    fn add_lines(&mut self, text: &str, origin: &Origin) {
        for (name, value) in text.lines().filter_map(parse_line) {
            self.add(&name, &value, origin.clone());
        }
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.value.parse().ok()
    }

    fn raise(&mut self, name: &str, least: u64) {
        if self.number(name).unwrap_or(0) < least {
            self.add(name, &least.to_string(), Origin::Required);
        }
    }

    fn add_required(&mut self, catalog: &Catalog, version: Version) {
        let subscriptions = catalog.file(file::ORIGINS).map_or(0, |file| origins::count(file));
        if subscriptions > 0 {
            self.raise(settings::limit_of_origins(version), subscriptions + SPARE_SLOTS);
        }
        let template = catalog.file(file::CONTROL_TEMPLATE);
        if let Some(control) = template.and_then(|bytes| ControlFile::decode_any(bytes).ok()) {
            self.fit_wal_segments(control.wal_segment_size);
        }
        // The server itself reads a file that a parameter includes.
        let level = self.entries.iter().rfind(|entry| entry.name == "wal_level");
        if level.is_some_and(|entry| entry.origin == Origin::Parameter && entry.left_out.is_some())
            && let Some(value) = self.get("wal_level").map(|entry| entry.value.clone())
        {
            self.add("wal_level", &value, Origin::Required);
        }
    }

    /// A server does not start with room for fewer than two segments.
    fn fit_wal_segments(&mut self, segment_size: u32) {
        let least = 2 * u64::from(segment_size);
        for name in ["min_wal_size", "max_wal_size"] {
            let bytes = |entry: &Entry| match entry.value.trim().parse::<u64>() {
                Ok(megabytes) => Some(megabytes.saturating_mul(1 << 20)),
                Err(_) => input::size::parse(&entry.value).ok(),
            };
            if self.get(name).and_then(bytes).is_some_and(|bytes| bytes < least) {
                self.add(name, &format!("{}MB", least >> 20), Origin::Required);
            }
        }
    }
}

fn is_common(entry: &Entry) -> bool {
    DEFAULTS.iter().any(|(name, _)| *name == entry.name) || NOT_BACKED_UP.starts_with(&entry.name)
}

fn lines<'a>(entries: impl Iterator<Item = &'a Entry>) -> String {
    let used = entries.filter(|entry| entry.left_out.is_none());
    used.map(|entry| format_line(&entry.name, &entry.value)).collect()
}

/// What an instance finds in the record that is not its owner's.
fn inherited(record: &Record, given: &Given) -> Vec<Entry> {
    let is_temporary = given.get(TEMPORARY_SERVER).is_some_and(settings::is_on);
    let others = record.entries().filter(|(_, _, owner)| **owner != given.owner);
    let entries = others.map(|(name, value, owner)| {
        let left_out = if given.discards(name) {
            Some("sixfold.discard_inherited names it")
        } else if is_temporary {
            Some("the server is temporary")
        } else if given.size.is_some() && OF_SOURCE_CLASS.contains(&name) {
            Some("the instance's class sets it")
        } else if name == "ssl" || OF_SOURCE_HOST.iter().any(|start| name.starts_with(start)) {
            Some("it describes the source's hosts")
        } else {
            settings::refusal(name, value)
        };
        let origin = Origin::Inherited(owner.name().to_owned());
        Entry { name: name.to_owned(), value: value.to_owned(), origin, left_out }
    });
    entries.collect()
}

/// `configuration` with the parameters that are inherited now.
pub(crate) fn with_inherited(configuration: &str, record: &Record, given: &Given) -> String {
    let parts = configuration.split_once(INHERITED_BEGIN).and_then(|(before, rest)| {
        rest.split_once(INHERITED_END).map(|(_, after)| (before, after))
    });
    let Some((before, after)) = parts else { return configuration.to_owned() };
    let lines = lines(inherited(record, given).iter());
    format!("{before}{INHERITED_BEGIN}{lines}{INHERITED_END}{after}")
}

/// The names and values that `configuration` has inherited.
pub(crate) fn inherited_in(configuration: &str) -> Vec<(String, String)> {
    let rest = configuration.split_once(INHERITED_BEGIN).map_or("", |(_, rest)| rest);
    let section = rest.split_once(INHERITED_END).map_or("", |(section, _)| section);
    section.lines().filter_map(parse_line).collect()
}

#[cfg(test)]
mod tests {
    use types::GroupId;

    use super::*;
    use crate::catalog::changes::Draft;
    use crate::server::parameters::tests::given;

    fn catalog(initial: &str, source: &str, altered: &str) -> Catalog {
        let mut catalog = Catalog::new(1 << 30, [GroupId(0)]);
        let record = Record::default().with(&given(1, source)).encode();
        for (number, text) in [
            (file::INITIAL_SETTINGS, initial),
            (file::PARAMETERS, record.as_str()),
            (file::AUTO_CONF, altered),
        ] {
            catalog.put_file(&mut Draft::new(), number, text.to_owned().into());
        }
        catalog
    }

    fn shown(all: &Effective, name: &str) -> String {
        all.get(name).map_or_else(String::new, |entry| format!("{} {}", entry.value, entry.origin))
    }

    #[test]
    fn each_source_overrides_the_one_before_and_the_file_agrees() {
        let catalog = catalog("a = 1\nb = 1\nc = 1\nd = 1\n", "b=2 c=2 d=2", "d = '4'\n");
        let own = given(2, "c=3 d=3");
        let all = Effective::new(&catalog, &own);
        assert_eq!(
            ["timezone", "a", "b", "c", "d", "fsync"].map(|name| shown(&all, name)),
            [
                "UTC default",
                "1 import",
                "2 inherited from c1",
                "3 parameter",
                "4 ALTER SYSTEM",
                "on fixed"
            ]
        );
        let file = all.configuration(&own.values).expect("nothing is refused");
        let values = ["a", "b", "c", "d"].map(|name| settings::value_of(&[&file], name));
        assert_eq!(values, ["1", "2", "3", "3"].map(Some));
        assert_eq!(shown(&Effective::new(&catalog, &given(1, "")), "b"), "1 import", "its own");

        let later = with_inherited(&file, &Record::default().with(&given(1, "e=5")), &own);
        assert_eq!(inherited_in(&later), [("e".to_owned(), "5".to_owned())]);
        assert_eq!(settings::value_of(&[&later], "b"), Some("1"));
    }

    #[test]
    fn what_is_refused_or_belongs_to_other_hosts_reaches_no_file() {
        let catalog = catalog("wal_level minimal\n", "ssl_key_file=/k", "archive_mode = on\n");
        let all = Effective::of_volume(&catalog);
        assert_eq!(all.entries().iter().filter(|entry| entry.left_out.is_some()).count(), 3);
        assert_eq!(shown(&all, "archive_mode"), "off default");
        let file = all.configuration(&[]).expect("nothing is refused");
        assert!(!file.contains("minimal") && !file.contains("ssl_key_file"), "{file}");
    }

    #[test]
    fn a_temporary_server_takes_only_the_limits_of_its_source() {
        let source = "max_locks_per_transaction=500 shared_buffers=64GB";
        let catalog = catalog("", source, "max_prepared_transactions = '3000'\n");
        let own = given(2, "sixfold.temporary_server=on max_prepared_transactions=2000");
        let file = Effective::new(&catalog, &own).configuration(&own.values).expect("accepted");
        let names = ["max_locks_per_transaction", "max_prepared_transactions", "shared_buffers"];
        let values = names.map(|name| settings::value_of(&[&file], name));
        assert_eq!(values, [Some("500"), Some("3000"), None]);
    }

    #[test]
    fn the_wal_has_room_for_two_segments() {
        let sizes = |parameters, megabytes: u32| {
            let mut all = Effective::new(&catalog("", "", ""), &given(1, parameters));
            all.fit_wal_segments(megabytes << 20);
            ["min_wal_size", "max_wal_size"].map(|name| shown(&all, name))
        };
        assert_eq!(sizes("", 16), ["80MB default", "2GB default"]);
        assert_eq!(sizes("max_wal_size=100", 64), ["128MB required", "128MB required"]);
        assert_eq!(sizes("min_wal_size=3GB", 1024), ["3GB parameter", "2GB default"]);
    }
}
