//! Parameters: the settings that an instance gets from its cluster or from `--set`, and their record in the volume.
//!
//! - D131: a writer records its parameters in the volume, each with its [`Owner`]. Whoever else serves the volume or a
//!   copy of it inherits them, below its own. An owner never inherits from itself, so a parameter that it removes is
//!   gone. A writer that sets or discards an inherited name removes the inherited value for good.
//!
//! The record is text: a line `# from ID NAME` for each owner, and then its settings as in `postgresql.conf`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use registry::DISCARD_INHERITED;
use registry::sizes::{SIZE, Size};
use types::ClusterId;

use crate::catalog::{Catalog, file};
use crate::server::conf::{self, format_line, parse_line};

/// The parameter in which an agent passes the id of the instance's cluster.
pub const CLUSTER_ID: &str = "sixfold.cluster_id";
/// With this parameter on, a server takes from its source only what the data needs.
pub(crate) const TEMPORARY_SERVER: &str = "sixfold.temporary_server";
/// In a writer's directory: the parameters that it has recorded, as lines of `postgresql.conf`.
pub const RECORDED_FILE: &str = "recorded_parameters.conf";
/// The content of that file until the writer has recorded its parameters for the first time.
pub const NOT_RECORDED: &str = "# Not recorded yet.\n";

const HEADER: &str = "# Parameters of the volume's writers.\n";
const FROM: &str = "# from ";

/// Whose parameters they are. It stays the same through failovers, rewinds and upgrades.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    id: String,
    name: String,
}

impl Owner {
    /// The cluster with this id.
    #[must_use]
    pub fn cluster(id: u64, name: &str) -> Owner {
        Owner { id: id.to_string(), name: name.replace(char::is_control, " ") }
    }

    /// The instances that serve a volume name without an agent.
    #[must_use]
    pub fn volume(installation: ClusterId, name: &str) -> Owner {
        Owner { id: installation.to_string(), name: name.replace(char::is_control, " ") }
    }

    /// The name of the cluster or volume.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// What one instance is given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Given {
    pub(crate) owner: Owner,
    /// In order, with the content of included files in their place.
    pub(crate) values: Vec<(String, String)>,
    /// What its class gives it. A copy does not inherit that.
    pub(crate) size: Option<Size>,
}

impl Given {
    /// These parameters of this owner. Files that they include are read, relative to `pgdata`.
    #[must_use]
    pub fn new(owner: Owner, parameters: &[(String, String)], pgdata: &Path) -> Given {
        let mut values = Vec::new();
        for (name, value) in parameters {
            let setting = (name.trim().to_ascii_lowercase(), conf::unquoted(value).to_owned());
            // The server reports a file that it cannot read.
            conf::expand(setting, pgdata, &mut values, &mut |_, _| {});
        }
        let mut given = Given { owner, values, size: None };
        given.size = given.get(SIZE).and_then(Size::decode);
        if let Some(id) = given.get(CLUSTER_ID).and_then(|id| id.parse().ok()) {
            given.owner = Owner::cluster(id, &given.owner.name);
        }
        given.values.retain(|(name, _)| name != CLUSTER_ID && name != SIZE);
        given
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.values.iter().rfind(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn discards(&self, name: &str) -> bool {
        let mut names = self.get(DISCARD_INHERITED).unwrap_or_default().split(',').map(str::trim);
        names.any(|listed| listed == "*" || listed.eq_ignore_ascii_case(name))
    }

    /// As lines of `postgresql.conf`.
    pub(crate) fn lines(&self) -> String {
        self.values.iter().map(|(name, value)| format_line(name, value)).collect()
    }
}

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record(BTreeMap<String, (String, Owner)>);

impl Record {
    /// The volume's record; empty if no writer has had parameters.
    #[must_use]
    pub fn of(catalog: &Catalog) -> Record {
        Record::decode(catalog.file(file::PARAMETERS).map_or(&[], |file| file))
    }

    /// Skips the lines that it does not understand.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Record {
        let (mut record, mut owner) = (Record::default(), Owner::default());
        for line in String::from_utf8_lossy(bytes).split('\n') {
            if let Some((id, name)) = line.strip_prefix(FROM).and_then(|rest| rest.split_once(' '))
            {
                owner = Owner { id: id.to_owned(), name: name.to_owned() };
            } else if let Some((name, value)) = parse_line(line) {
                record.0.insert(name, (value, owner.clone()));
            }
        }
        record
    }

    /// The content of the volume's file. It is never empty, as an empty page would read as a missing one.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut entries: Vec<_> = self.entries().collect();
        entries.sort_by_key(|(_, _, owner)| *owner);
        let (mut text, mut current) = (HEADER.to_owned(), None);
        for (name, value, owner) in entries {
            if current.replace(owner) != Some(owner) {
                writeln!(text, "{FROM}{} {}", owner.id, owner.name)
                    .expect("writing to a String does not fail");
            }
            text += &format_line(name, value);
        }
        text
    }

    /// Each name, with its value and its owner.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &str, &Owner)> {
        self.0.iter().map(|(name, (value, owner))| (name.as_str(), value.as_str(), owner))
    }

    /// Keeps the parameters whose name and value `keep` accepts.
    pub fn retain(&mut self, mut keep: impl FnMut(&str, &str) -> bool) {
        self.0.retain(|name, (value, _)| keep(name, value));
    }

    /// The record once a writer runs with `given`.
    #[must_use]
    pub(crate) fn with(&self, given: &Given) -> Record {
        let mut record = self.clone();
        record.0.retain(|name, (_, owner)| *owner != given.owner && !given.discards(name));
        for (name, value) in &given.values {
            let is_setting = parse_line(&format_line(name, value)).is_some();
            if is_setting && name != DISCARD_INHERITED && name != TEMPORARY_SERVER {
                record.0.insert(name.clone(), (value.clone(), given.owner.clone()));
            }
        }
        record
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The parameters `a=1 b=2` of the cluster with this id.
    pub(crate) fn given(id: u64, parameters: &str) -> Given {
        let pairs = parameters.split_whitespace().filter_map(|pair| pair.split_once('='));
        let pairs: Vec<_> = pairs.map(|(name, value)| (name.into(), value.into())).collect();
        Given::new(Owner::cluster(id, &format!("c{id}")), &pairs, Path::new("/nonexistent"))
    }

    fn shown(record: &Record) -> String {
        let show = |(name, value, owner): (_, _, &Owner)| format!("{name}={value}@{}", owner.id);
        record.entries().map(show).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn an_owner_replaces_its_own_parameters_and_keeps_those_of_others() {
        let source = Record::default().with(&given(1, "a=1 B='2' c=3"));
        assert_eq!(shown(&source.with(&given(1, "a=5"))), "a=5@1", "removed is removed");
        let copy = source.with(&given(2, "b=7"));
        assert_eq!(shown(&copy), "a=1@1 b=7@2 c=3@1");
        assert_eq!(shown(&copy.with(&given(2, ""))), "a=1@1 c=3@1", "b does not come back");
        assert_eq!(shown(&copy.with(&given(2, "sixfold.discard_inherited=A,x"))), "c=3@1");
        assert_eq!(shown(&copy.with(&given(3, "sixfold.discard_inherited=* d=4"))), "d=4@3");
        assert_eq!(shown(&copy.with(&given(1, "a=9"))), "a=9@1 b=7@2", "after a switch back");
    }

    #[test]
    fn included_files_and_the_agents_cluster_id_count() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("live.conf"), "a = '2'\n").expect("written");
        let parameters = [("a", "1"), (CLUSTER_ID, "7"), ("include_if_exists", "live.conf")];
        let parameters = parameters.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let given = Given::new(Owner::cluster(1, "shop"), &parameters, dir.path());
        assert_eq!(shown(&Record::default().with(&given)), "a=2@7");
    }

    #[test]
    fn any_value_survives_the_record_and_any_text_decodes() {
        let alphabet = ["'", "\\", "\n", "\r", "#", " ", "é", FROM, "a=b"];
        for seed in 0..alphabet.len().pow(4) {
            let pick = |at: u32| alphabet[seed / alphabet.len().pow(at) % alphabet.len()];
            let text: String = (0..4).map(pick).collect();
            let values = vec![("app.key".to_owned(), text.clone())];
            let own = Given { owner: Owner::cluster(2, &text), values, size: None };
            let record = Record::default().with(&given(1, "z=1")).with(&own);
            assert_eq!(Record::decode(record.encode().as_bytes()), record, "{text:?}");
            let decoded = Record::decode(text.as_bytes());
            assert_eq!(Record::decode(decoded.encode().as_bytes()), decoded, "{text:?}");
        }
    }
}
