//! The database engine and major version that a volume belongs to. Fixed when the volume is created.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::engine_profile::EngineProfile;

/// An engine and its major version. A record or request that names neither means PostgreSQL 15.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EngineVersion {
    /// The engine, in lower case: `postgresql`.
    #[serde(rename = "engine")]
    pub name: String,
    /// Its major version: `15`.
    #[serde(rename = "engine_version")]
    pub version: String,
}

impl EngineVersion {
    /// This engine in this major version.
    #[must_use]
    pub fn new(name: &str, version: &str) -> EngineVersion {
        EngineVersion { name: name.to_owned(), version: version.to_owned() }
    }

    /// Its names, defaults and capabilities. An engine that this release does not know gets PostgreSQL's.
    #[must_use]
    pub fn profile(&self) -> &'static EngineProfile {
        EngineProfile::named(&self.name)
            .unwrap_or(&EngineProfile::POSTGRESQL)
            .of_version(&self.version)
    }

    /// Its spelling in audit records, which scripts read: `PostgreSQL 15`, `mysql 10.11`.
    #[doc(hidden)]
    #[must_use]
    pub fn audit_name(&self) -> String {
        let name =
            EngineProfile::named(&self.name).map_or(&*self.name, |known| known.version_prefix);
        format!("{name} {}", self.version)
    }

    /// The port on which the engine usually listens.
    #[must_use]
    pub fn default_port(&self) -> u16 {
        self.profile().port
    }

    /// Whether its replicas can forward writes.
    #[must_use]
    pub fn can_forward_writes(&self) -> bool {
        self.profile().forwards_writes
    }

    /// Checks that an instance which runs `self` may open a volume.
    ///
    /// # Errors
    /// A message that names both engines, when they differ.
    pub fn check_volume(&self, volume: &str, recorded: &EngineVersion) -> Result<(), String> {
        if self == recorded {
            return Ok(());
        }
        Err(format!(
            "volume {volume} belongs to {recorded}, but this instance runs {self}; start a \
             {recorded} instance for it, or choose another --volume"
        ))
    }
}

impl Default for EngineVersion {
    fn default() -> EngineVersion {
        EngineVersion::new(EngineProfile::POSTGRESQL.name, "15")
    }
}

/// The server and its version, for people: `MariaDB 10.11`, `MySQL 8.4`.
impl fmt::Display for EngineVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match EngineProfile::named(&self.name) {
            None => &*self.name,
            // MariaDB has no version of one digit, so even an unsupported one is MySQL's.
            Some(edition) if self.version.find('.').unwrap_or(self.version.len()) < 2 => {
                edition.title
            }
            Some(_) => self.profile().server,
        };
        write!(f, "{name} {}", self.version)
    }
}

/// A volume, or the request for one, with the fields `engine` and `engine_version` beside its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithEngine<T> {
    /// The volume or the request.
    #[serde(flatten)]
    pub volume: T,
    /// Its engine.
    #[serde(flatten)]
    pub engine: EngineVersion,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CreateVolume;

    fn engine_of(json: &str) -> EngineVersion {
        serde_json::from_str::<WithEngine<CreateVolume>>(json).expect("valid").engine
    }

    #[test]
    fn an_absent_engine_is_postgresql_15_and_another_is_refused_by_name() {
        let ours = engine_of(r#"{"name": "main"}"#);
        assert_eq!(ours, EngineVersion::new("postgresql", "15"));
        assert_eq!(ours.check_volume("main", &ours), Ok(()));
        for (json, name) in [
            (r#"{"name": "v", "engine_version": "16"}"#, "PostgreSQL 16"),
            (r#"{"name": "v", "engine": "mysql", "engine_version": "8.4"}"#, "MySQL 8.4"),
            (r#"{"name": "v", "engine": "mysql", "engine_version": "9.1"}"#, "MySQL 9.1"),
            (r#"{"name": "v", "engine": "mysql", "engine_version": "10.11"}"#, "MariaDB 10.11"),
        ] {
            let error = ours.check_volume("v", &engine_of(json)).expect_err(name);
            assert!(error.contains(name) && error.contains("runs PostgreSQL 15"), "{error}");
        }
        assert_eq!(EngineVersion::new("mysql", "10.11").audit_name(), "mysql 10.11");
    }
}
