//! The few server settings that a logical import carries: those without which the schema does not work, or text means
//! something else. A managed service tunes the others for its own hosts.

use std::path::Path;

use super::providers;
use super::session::Endpoint;

const PRELOADED: &str = "shared_preload_libraries";
const CARRIED: [&str; 8] = [
    PRELOADED,
    "datestyle",
    "default_text_search_config",
    "intervalstyle",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "search_path",
    "timezone",
];
const CHANGED: &str = "SELECT pg_catalog.lower(name), setting, context IN ('user', 'superuser') FROM pg_catalog.pg_settings
    WHERE source IN ('configuration file', 'command line') AND setting IS DISTINCT FROM boot_val ORDER BY 1";

pub(super) struct ServerSettings {
    pub carried: Vec<(String, String)>,
    /// The names of those that affect sessions, and are left out.
    pub left_out: Vec<String>,
    /// Preloaded libraries that this host lacks.
    pub missing_libraries: Vec<String>,
}

impl ServerSettings {
    /// `libraries` is the target's directory of them.
    pub fn read(source: &Endpoint<'_>, libraries: &Path) -> anyhow::Result<ServerSettings> {
        Ok(ServerSettings::choose(source.open(&[])?.rows(CHANGED)?, |name| {
            libraries.join(format!("{name}.so")).is_file()
        }))
    }

    fn choose(changed: Vec<[String; 3]>, is_installed: impl Fn(&str) -> bool) -> ServerSettings {
        let mut chosen = ServerSettings {
            carried: Vec::new(),
            left_out: Vec::new(),
            missing_libraries: Vec::new(),
        };
        for [name, mut value, is_of_session] in
            changed.into_iter().filter(|[name, ..]| !providers::is_own(name))
        {
            if name == PRELOADED {
                let names = value
                    .split(',')
                    .map(|name| name.trim().trim_matches('"').trim_start_matches("$libdir/"));
                let names = names.filter(|name| !name.is_empty() && !providers::is_own(name));
                // A name with a slash could lead to any file of this host.
                let (kept, missing): (Vec<_>, Vec<_>) = names
                    .map(str::to_owned)
                    .partition(|name| !name.contains('/') && is_installed(name));
                (value, chosen.missing_libraries) = (kept.join(","), missing);
            }
            // A name with a dot belongs to a library.
            if CARRIED.contains(&name.as_str())
                || name.contains('.') && !name.starts_with("sixfold.")
            {
                chosen.carried.push((name, value));
            } else if is_of_session == "t" {
                chosen.left_out.push(name);
            }
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_installed_libraries_and_settings_of_the_data_are_carried() {
        let changed = [
            [PRELOADED, "rdsutils, \"pg_cron\",$libdir/absent,/tmp/x", "f"],
            ["cron.database_name", "shop", "f"],
            ["rds.force_ssl", "on", "f"],
            ["shared_buffers", "1000", "f"],
            ["timezone", "Asia/Tokyo", "t"],
            ["work_mem", "9000", "t"],
        ];
        let chosen =
            ServerSettings::choose(changed.map(|row| row.map(str::to_owned)).into(), |name| {
                name != "absent"
            });
        let carried: Vec<String> =
            chosen.carried.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(
            carried,
            ["shared_preload_libraries=pg_cron", "cron.database_name=shop", "timezone=Asia/Tokyo"]
        );
        assert_eq!(chosen.left_out, ["work_mem"]);
        assert_eq!(chosen.missing_libraries, ["absent", "/tmp/x"]);
    }
}
