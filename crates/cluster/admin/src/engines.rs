//! The engines of this build. This is the only list of them.

use std::fmt;
use std::ops::Deref;

use engine::Engine;
use registry::{EngineProfile, EngineVersion};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The default is first.
const ALL: [&dyn Engine; 2] = [&pg_engine::Postgresql, &mysql_engine::Mariadb];

/// What backup and restore need to know, for a volume of any engine. The default engine's records have no mark of their
/// own, so it is asked last.
pub const BACKUP_HOOKS: backup::Engine = backup::Engine {
    commit_time: |record| ALL.iter().rev().find_map(|engine| engine.commit_time(record)),
    restored_page: |key, page| {
        ALL.iter().fold(page, |page, engine| engine.restored_page(key, page))
    },
};

/// Every engine, the default first.
pub fn all() -> impl Iterator<Item = EngineRef> {
    ALL.into_iter().map(EngineRef)
}

/// The engine with this name or alias, in any case.
#[must_use]
pub fn named(name: &str) -> Option<EngineRef> {
    let wanted = EngineProfile::named(name)?;
    all().find(|engine| engine.profile().name == wanted.name)
}

/// The engine of a volume or a cluster. See [`EngineVersion::profile`] for one that this release does not know.
#[must_use]
pub fn of(version: &EngineVersion) -> EngineRef {
    named(&version.name).unwrap_or_default()
}

/// [`Engine::restore_note`] as a further line of a message, or nothing.
#[must_use]
pub fn restore_note(version: &EngineVersion) -> String {
    of(version).restore_note().map_or_else(String::new, |note| format!("\n{note}"))
}

/// Says what is lost when a volume of this engine gets another writer, or is set aside.
pub(crate) fn say_switchover_note(version: &EngineVersion, progress: &dyn crate::Progress) {
    if let Some(note) = of(version).switchover_note() {
        progress.say(&format!("note: {note}"));
    }
}

/// One of the engines. It is compared, printed and stored by its name.
#[derive(Clone, Copy)]
pub struct EngineRef(&'static dyn Engine);

impl EngineRef {
    /// For `skip_serializing_if`: files from before there were two engines name none.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == EngineRef::default()
    }
}

impl Deref for EngineRef {
    type Target = dyn Engine;

    fn deref(&self) -> &Self::Target {
        self.0
    }
}

impl Default for EngineRef {
    fn default() -> EngineRef {
        EngineRef(ALL[0])
    }
}

impl PartialEq for EngineRef {
    fn eq(&self, other: &EngineRef) -> bool {
        self.profile().name == other.profile().name
    }
}

impl Eq for EngineRef {}

impl fmt::Display for EngineRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.profile().name)
    }
}

impl fmt::Debug for EngineRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for EngineRef {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for EngineRef {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<EngineRef, D::Error> {
        let name = String::deserialize(deserializer)?;
        named(&name).ok_or_else(|| de::Error::custom(format!("unknown engine `{name}`")))
    }
}
