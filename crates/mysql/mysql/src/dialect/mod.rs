//! What differs between the two servers: their programs, their options and the SQL that the daemon speaks. The rest of the
//! daemon asks these tables, and never which server it has (rule `one-daemon`).

mod mariadb;
mod mysql;
mod reader;
mod table;

use innodb::Flavor;
pub use mariadb::define_account;
pub use reader::{Answer, Reader, Source};
pub use table::{Change, Dialect, Options};

pub const MARIADB: &Dialect = &mariadb::DIALECT;
pub const ALL: [&Dialect; 2] = [MARIADB, &mysql::DIALECT];

pub fn of(flavor: Flavor) -> &'static Dialect {
    match flavor {
        Flavor::Mariadb => MARIADB,
        Flavor::Mysql => &mysql::DIALECT,
    }
}

/// For a series or a release, such as `8.4` or `10.11.18`.
pub fn of_version(version: &str) -> &'static Dialect {
    of(Flavor::of_version(version))
}
