//! The queries that find the databases' needs, and what their answers mean. Pure.

use std::collections::BTreeSet;

use registry::fitness::{Kind, Need, Requirement};
use serde::Deserialize;

use super::host::{GLIBC, ICU, LIBDIR};
use crate::server::effective::Effective;

/// No host lacks these. A server does not start without the last, which is the default of its messages.
const BUILT_IN: [&str; 5] = ["", "C", "POSIX", "C.UTF-8", "C.utf8"];

/// Leaves [`OfCluster`]. A database with a limit of -2 was being dropped.
pub(super) const OF_CLUSTER: &str = "SELECT set_config('sixfold.script_result', json_build_object(
    'databases', ARRAY(SELECT json_build_object('ids', array_agg(id), 'name', min(datname::text), 'is_open', datallowconn,
            'locales', ARRAY[datcollate, datctype], 'provider', datlocprovider, 'version', datcollversion, 'is_current', is_current)
        FROM (SELECT oid::int8 AS id, datname, datallowconn, datcollate, datctype, datlocprovider, datcollversion,
                CASE datlocprovider WHEN 'i' THEN datcollversion = pg_database_collation_actual_version(oid) END AS is_current
            FROM pg_database WHERE datconnlimit <> -2) d
        GROUP BY datallowconn, datcollate, datctype, datlocprovider, datcollversion, is_current),
    'preloads', ARRAY(SELECT DISTINCT jsonb_build_array(substr(setting, 27), setrole = 0)
        FROM pg_db_role_setting, unnest(setconfig) setting
        WHERE starts_with(setting, 'session_preload_libraries=')))::text, false)";

/// Leaves [`OfDatabase`]. Users' objects begin at 16384, and language 13 is C. `pg_depend` leaves out built-in
/// collations, of which `unicode` uses ICU from PostgreSQL 16 on; its columns are looked for where that is quick.
pub(super) const OF_DATABASE: &str = "SELECT set_config('sixfold.script_result', json_build_object(
    'name', current_database(),
    'search_path', current_setting('dynamic_library_path'),
    'collations', ARRAY(SELECT json_build_object('name', collname, 'locales', array_remove(ARRAY[collcollate, collctype], NULL),
            'provider', collprovider, 'version', collversion,
            'is_current', CASE collprovider WHEN 'i' THEN collversion = pg_collation_actual_version(oid) END)
        FROM pg_collation WHERE oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass
            UNION SELECT attcollation FROM pg_attribute
                WHERE attrelid >= 16384 AND current_setting('server_version_num')::int >= 160000
                    AND pg_relation_size('pg_attribute') < 67108864)),
    'libraries', ARRAY(SELECT DISTINCT jsonb_build_array(probin, extname, extversion) FROM pg_proc p
        LEFT JOIN pg_depend d ON classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e'
        LEFT JOIN pg_extension e ON e.oid = refobjid
        WHERE p.oid >= 16384 AND prolang = 13 AND probin IS NOT NULL))::text, false)";

/// A collation that is in use, or the default one of some databases.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Collation {
    name: String,
    locales: Vec<String>,
    /// `c` for the C library, `i` for ICU.
    provider: String,
    /// That with which its indexes were built.
    version: Option<String>,
    /// For ICU, whether the writer's library still has that version.
    is_current: Option<bool>,
    /// The databases, and whether they allow connections.
    ids: BTreeSet<u32>,
    is_open: bool,
}

/// The versions of ICU that a writer knows of. A collation's own version does not say which ICU has it.
#[derive(Clone, Debug, Default)]
pub(super) struct Icu {
    /// That of its server.
    pub own: Option<String>,
    /// Another one that was needed before, probably by an earlier writer.
    pub earlier: Option<String>,
}

impl Collation {
    fn needs(&self, purpose: &str, icu: &Icu) -> Vec<Need> {
        let locales = self.locales.iter().filter(|name| !BUILT_IN.contains(&name.as_str()));
        let locale = |name: &String| Need {
            is_essential: self.is_open,
            ..Need::new(Requirement::new(Kind::Locale, name, ""), purpose.to_owned())
        };
        let library = self.version.as_ref().and_then(|version| match self.provider.as_str() {
            "c" => Some((GLIBC, version.clone())),
            "i" if self.is_current == Some(true) => Some((ICU, icu.own.clone()?)),
            "i" => {
                let unknown = || format!("of collation version {version}");
                Some((ICU, icu.earlier.clone().unwrap_or_else(unknown)))
            }
            _ => None,
        });
        let library = library.map(|(name, version)| {
            Need::new(Requirement::new(Kind::CollationLibrary, name, &version), purpose.to_owned())
        });
        locales.map(locale).chain(library).collect()
    }
}

fn library(name: &str, search_path: &str) -> Requirement {
    let search_path = if search_path == LIBDIR { String::new() } else { search_path.to_owned() };
    Requirement { search_path, ..Requirement::new(Kind::Library, name, "") }
}

/// The libraries in the value of a setting. Without one that a session loads, it cannot begin.
fn preloaded(setting: &str, list: &str, is_essential: bool, settings: &Effective) -> Vec<Need> {
    let search_path = settings.get("dynamic_library_path").map_or(LIBDIR, |it| it.value.as_str());
    let names = list.split(',').map(|name| name.trim().trim_matches('"'));
    let need =
        |name| Need { is_essential, ..Need::new(library(name, search_path), setting.to_owned()) };
    names.filter(|name| !name.is_empty()).map(need).collect()
}

/// What the volume's settings need.
pub(super) fn of_settings(settings: &Effective) -> Vec<Need> {
    let of = |(name, is_essential): (&str, bool)| {
        let list = settings.get(name).map_or("", |entry| entry.value.as_str());
        preloaded(name, list, is_essential, settings)
    };
    let all = [("shared_preload_libraries", false), ("session_preload_libraries", true)];
    all.into_iter().flat_map(of).collect()
}

/// What the shared catalogs say.
#[derive(Debug, Default, Deserialize)]
pub(super) struct OfCluster {
    databases: Vec<Collation>,
    /// Databases' and roles' `session_preload_libraries`, and whether each is for all roles.
    preloads: Vec<(String, bool)>,
}

impl OfCluster {
    /// The databases that allow connections.
    pub fn open_databases(&self) -> BTreeSet<u32> {
        self.databases.iter().filter(|it| it.is_open).flat_map(|it| &it.ids).copied().collect()
    }

    pub fn needs(&self, icu: &Icu, settings: &Effective) -> Vec<Need> {
        let databases = self.databases.iter();
        let locales = databases.flat_map(|it| it.needs(&format!("database {}", it.name), icu));
        let libraries = self.preloads.iter().flat_map(|(list, is_for_all)| {
            preloaded("session_preload_libraries", list, *is_for_all, settings)
        });
        locales.chain(libraries).collect()
    }
}

/// What one database's catalogs say.
#[derive(Debug, Deserialize)]
pub(super) struct OfDatabase {
    name: String,
    search_path: String,
    collations: Vec<Collation>,
    /// Those of its functions, each with the name and the version of its extension.
    libraries: Vec<(String, Option<String>, Option<String>)>,
}

impl OfDatabase {
    /// An extension without a library needs nothing: all of it is in the database.
    pub fn needs(&self, icu: &Icu) -> Vec<Need> {
        let (database, mut needs) = (format!("database {}", self.name), Vec::new());
        for collation in &self.collations {
            needs.extend(
                collation.needs(&format!("collation {} in {database}", collation.name), icu),
            );
        }
        for (file, extension, version) in &self.libraries {
            let purpose = match extension {
                Some(name) => format!("extension {name} in {database}"),
                None => format!("a function in {database}"),
            };
            needs.push(Need::new(library(file, &self.search_path), purpose));
            if let Some((name, version)) = extension.as_ref().zip(version.as_ref()) {
                needs.push(Need::new(
                    Requirement::new(Kind::Extension, name, version),
                    database.clone(),
                ));
            }
        }
        needs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collation_needs_the_icu_that_has_its_version() {
        let needed = |is_current, earlier: Option<&str>| {
            let (provider, version) = ("i".to_owned(), Some("153.120".to_owned()));
            let collation = Collation { provider, version, is_current, ..Collation::default() };
            let icu = Icu { own: Some("76".to_owned()), earlier: earlier.map(str::to_owned) };
            collation.needs("database shop", &icu).remove(0).requirement.version
        };
        assert_eq!(needed(Some(true), Some("72")), "76");
        assert_eq!(needed(Some(false), Some("72")), "72", "an unfit host writes");
        assert_eq!(needed(None, None), "of collation version 153.120");
    }
}
