//! The options whose effect stays inside the database. Pure.
//!
//! A limited identity may set only these (`admin` `limited-stays-in-cluster`). The server also takes abbreviations and
//! prefixes such as `loose_`, so only exact names are accepted.

use anyhow::{Result, ensure};
use engine::{DefaultParameter, ParameterCatalog};

/// Options whose text names no file, program or library. The server's help does not tell an enumeration from a path.
const TEXTS: &[&str] = &[
    "binlog_format",
    "binlog_row_image",
    "character_set_server",
    "collation_server",
    "default_storage_engine",
    "default_time_zone",
    "enforce_gtid_consistency",
    "event_scheduler",
    "gtid_mode",
    "innodb_default_row_format",
    "innodb_stats_method",
    "lc_time_names",
    "log_output",
    "log_slow_filter",
    "log_slow_verbosity",
    "optimizer_switch",
    "query_cache_type",
    "sql_mode",
    "transaction_isolation",
];
/// Numbers and switches with one of these words in their names open ports, load code or change the use of files.
const UNSAFE_WORDS: &[&str] = &[
    "bootstrap",
    "admin",
    "core",
    "debug",
    "des",
    "feedback",
    "gdb",
    "grant",
    "infile",
    "plugin",
    "persist",
    "port",
    "secure",
    "symbolic",
    "udfs",
    "wsrep",
];

pub(crate) fn check_parameter(
    name: &str,
    value: &str,
    catalog: ParameterCatalog<'_>,
) -> Result<()> {
    let name = name.to_ascii_lowercase().replace('-', "_");
    // The log's name is fixed, but it may be turned off and on.
    let is_switch = ["0", "1", "off", "on"].contains(&value.to_ascii_lowercase().as_str());
    if TEXTS.contains(&name.as_str()) || name == "log_bin" && is_switch {
        return Ok(());
    }
    let is_typed = |known: &DefaultParameter| {
        known.name == name && known.data_type.as_deref().is_some_and(|kind| kind != "string")
    };
    // `require_secure_transport` only makes clients use TLS.
    let is_unsafe = name != "require_secure_transport"
        && name.split('_').any(|word| UNSAFE_WORDS.contains(&word));
    ensure!(
        !is_unsafe && catalog()?.iter().any(is_typed),
        "it is unknown, or may run a program, load a library or use a file on the hosts"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn options_that_are_not_known_to_be_safe_are_refused() {
        let known = |(name, kind): (&str, &str)| DefaultParameter {
            name: name.to_owned(),
            data_type: Some(kind.to_owned()),
            ..DefaultParameter::default()
        };
        let catalog: Arc<[DefaultParameter]> = [
            ("max_connections", "integer"),
            ("allow_suspicious_udfs", "boolean"),
            ("init_file", "string"),
        ]
        .map(known)
        .into();
        for (name, value, expected) in [
            ("Max-Connections", "50", true),
            ("sql_mode", "ANSI", true),
            ("log_bin", "OFF", true),
            ("log_bin", "/tmp/log", false),
            ("init_file", "start.sql", false),
            ("loose_max_connections", "50", false),
            ("allow_suspicious_udfs", "ON", false),
            ("plugin_load_add", "mine", false),
        ] {
            let checked = check_parameter(name, value, &|| Ok(Arc::clone(&catalog)));
            assert_eq!(checked.is_ok(), expected, "{name} = {value}");
        }
    }
}
