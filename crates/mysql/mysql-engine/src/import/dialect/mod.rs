//! What differs between an import from MariaDB and one from MySQL. The rest of the import asks these tables, and never
//! which server it has.

mod mariadb;
mod mysql;
mod table;

use anyhow::{Result, bail};
use innodb::Flavor;
pub(super) use table::Dialect;

pub(super) const ALL: [&Dialect; 2] = [&mariadb::DIALECT, &mysql::DIALECT];

/// For a series or a release, such as `8.4` or `10.11.18`.
pub(super) fn of_version(version: &str) -> &'static Dialect {
    match Flavor::of_version(version) {
        Flavor::Mariadb => &mariadb::DIALECT,
        Flavor::Mysql => &mysql::DIALECT,
    }
}

/// For the release that a source names when it greets a client. Fails for one that is too old.
pub(super) fn of_source(greeting: &str) -> Result<&'static Dialect> {
    // MariaDB 10 begins with a release of MySQL, for the sake of old clients.
    let release = greeting.strip_prefix("5.5.5-").unwrap_or(greeting);
    match ALL.into_iter().find(|dialect| (dialect.checks.is_supported)(release)) {
        Some(dialect) => Ok(dialect),
        None => bail!(
            "the source runs {release}, and an import needs MariaDB 10.5 or later, or MySQL 8.0.26 or later; \
             load a dump instead"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_never_taken_for_the_other_server() {
        for (greeting, expected) in [
            ("5.5.5-10.11.18-MariaDB-log", Some("MariaDB")),
            ("11.8.9-MariaDB", Some("MariaDB")),
            ("8.0.32", Some("MySQL")),
            ("9.7.4-2", Some("MySQL")),
            ("5.5.5-10.4.1-MariaDB", None),
            ("8.0.23", None),
            ("5.7.44-log", None),
            ("11.0.0", None),
        ] {
            assert_eq!(of_source(greeting).ok().map(|found| found.name), expected, "{greeting}");
        }
    }
}
