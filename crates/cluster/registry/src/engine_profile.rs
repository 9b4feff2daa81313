//! The table of engines: the names, defaults and capabilities that must be known without the engine's code, in the
//! control plane for example. Everything else about an engine is behind the `Engine` trait of `sixfold-engine`.

/// The parameter that lists the names that a copy is not to inherit from its source; `*` stands for all.
pub const DISCARD_INHERITED: &str = "sixfold.discard_inherited";

/// How an engine stores a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PasswordFormat {
    /// A SCRAM-SHA-256 verifier.
    ScramSha256,
    /// The SHA-1 of the password's SHA-1, in hexadecimal after an asterisk.
    DoubleSha1,
    /// What `caching_sha2_password` stores: 5,000 rounds of SHA-crypt.
    #[doc(hidden)]
    Sha256Crypt,
}

/// One row of the table.
#[derive(Debug)]
#[non_exhaustive]
pub struct EngineProfile {
    /// The name in records and options.
    pub name: &'static str,
    /// Other spellings that options accept.
    pub aliases: &'static [&'static str],
    /// The edition's name in messages.
    pub title: &'static str,
    /// The database server's name in messages.
    pub server: &'static str,
    /// What its name gives, for the help.
    #[doc(hidden)]
    pub summary: &'static str,
    /// What precedes a version in messages.
    pub(crate) version_prefix: &'static str,
    /// The usual port.
    pub port: u16,
    /// The administrator of a new database.
    pub superuser: &'static str,
    /// Whether no user may have this name.
    pub reserves_user: fn(&str) -> bool,
    /// How passwords are stored.
    pub password_format: PasswordFormat,
    /// Whether replicas can forward writes.
    pub forwards_writes: bool,
    /// Whether a cluster can have pooled endpoints.
    #[doc(hidden)]
    pub has_pooler: bool,
    /// Whether a cluster can have a blue/green deployment.
    #[doc(hidden)]
    pub has_blue_green: bool,
    /// Whether a cluster's roles, databases and authentication rules can be declared.
    #[doc(hidden)]
    pub has_declarations: bool,
    /// The settings that take memory for as long as the server runs, with the bytes that one of a bare number stands for.
    #[doc(hidden)]
    pub shared_memory: &'static [(&'static str, u64)],
    /// The same for those that one statement can take in addition.
    #[doc(hidden)]
    pub statement_memory: &'static [(&'static str, u64)],
    /// Whether a router can tell the server a client's address.
    pub takes_client_address: bool,
    /// Whether the cache has a hard limit beside its target size.
    pub has_cache_limit: bool,
    /// Whether a running server without TLS starts to use a certificate that it is given.
    pub starts_tls_on_reload: bool,
    /// Whether copies of a volume inherit its writer's parameters, unless [`DISCARD_INHERITED`] names them.
    pub copies_inherit_parameters: bool,
    /// The settings that an instance's class gives, as formulas.
    pub class_defaults: &'static [(&'static str, &'static str)],
    /// Aurora's major versions that stand for the newest installed one, because the server numbers its own otherwise.
    pub aurora_versions: &'static [&'static str],
    /// Whether this server is used only when its version is asked for, and never by default.
    #[doc(hidden)]
    pub needs_version: bool,
    /// A parameter that keeps the value with which a volume was made, and its default.
    #[doc(hidden)]
    pub permanent_parameter: Option<(&'static str, &'static str)>,
    /// The least memory in which an instance can run with the settings of its class, in GiB.
    #[doc(hidden)]
    pub least_gib: u64,
}

impl EngineProfile {
    /// PostgreSQL, the engine of any record or option that names none.
    pub const POSTGRESQL: EngineProfile = EngineProfile {
        name: "postgresql",
        aliases: &["postgres", "aurora-postgresql"],
        title: "PostgreSQL",
        server: "PostgreSQL",
        summary: "PostgreSQL",
        version_prefix: "PostgreSQL",
        port: 5432,
        superuser: "postgres",
        reserves_user: |name| name.starts_with("pg_") || ["public", "none"].contains(&name),
        password_format: PasswordFormat::ScramSha256,
        forwards_writes: true,
        has_pooler: true,
        has_blue_green: true,
        has_declarations: true,
        shared_memory: &[
            ("shared_buffers", 8 << 10),
            ("wal_buffers", 8 << 10),
            ("min_dynamic_shared_memory", 1 << 20),
            ("max_connections", 40 << 10),
        ],
        statement_memory: &[
            ("work_mem", 1 << 10),
            ("maintenance_work_mem", 1 << 10),
            ("autovacuum_work_mem", 1 << 10),
            ("logical_decoding_work_mem", 1 << 10),
            ("temp_buffers", 8 << 10),
        ],
        takes_client_address: true,
        has_cache_limit: true,
        starts_tls_on_reload: true,
        copies_inherit_parameters: true,
        class_defaults: &[
            ("effective_cache_size", "{DBInstanceClassMemory*3/32768}"),
            ("maintenance_work_mem", "GREATEST({DBInstanceClassMemory/65536},65536)"),
            ("max_connections", "LEAST({DBInstanceClassMemory/9531392},5000)"),
            ("shared_buffers", "{DBInstanceClassMemory/16384}"),
        ],
        aurora_versions: &[],
        needs_version: false,
        permanent_parameter: None,
        least_gib: 1,
    };

    /// The MySQL edition.
    pub const MYSQL: EngineProfile = EngineProfile {
        name: "mysql",
        aliases: &["mariadb", "aurora-mysql"],
        title: "MySQL",
        server: "MariaDB",
        summary: "MariaDB, or MySQL itself with --engine-version 8.4 or 9.7",
        version_prefix: "mysql",
        port: 3306,
        superuser: "root",
        reserves_user: |name| name.eq_ignore_ascii_case("public"),
        password_format: PasswordFormat::DoubleSha1,
        forwards_writes: false,
        has_pooler: false,
        has_blue_green: false,
        has_declarations: false,
        shared_memory: &[
            ("innodb_buffer_pool_size", 1),
            ("innodb_log_buffer_size", 1),
            ("key_buffer_size", 1),
            ("aria_pagecache_buffer_size", 1),
            ("query_cache_size", 1),
        ],
        statement_memory: &[
            ("sort_buffer_size", 1),
            ("join_buffer_size", 1),
            ("max_heap_table_size", 1),
        ],
        takes_client_address: false,
        has_cache_limit: false,
        starts_tls_on_reload: false,
        copies_inherit_parameters: false,
        class_defaults: &[
            ("innodb_buffer_pool_size", "{DBInstanceClassMemory/2}"),
            ("max_connections", "LEAST({DBInstanceClassMemory/12582880},5000)"),
        ],
        aurora_versions: &["5.7", "8.0"],
        needs_version: false,
        permanent_parameter: None,
        least_gib: 1,
    };

    /// The same edition with MySQL itself in place of MariaDB.
    const MYSQL_9: EngineProfile = EngineProfile {
        server: "MySQL",
        password_format: PasswordFormat::Sha256Crypt,
        aurora_versions: &[],
        needs_version: true,
        permanent_parameter: Some(("lower_case_table_names", "0")),
        // The server takes about 430 MB beside its buffer pool, and a replica runs two servers while it moves.
        least_gib: 2,
        ..EngineProfile::MYSQL
    };
    const MYSQL_8: EngineProfile =
        EngineProfile { aurora_versions: &["8.4"], ..EngineProfile::MYSQL_9 };

    /// The profile of one of this engine's versions.
    pub(crate) fn of_version(&'static self, version: &str) -> &'static EngineProfile {
        match (self.name, version) {
            ("mysql", "8.4") => &EngineProfile::MYSQL_8,
            ("mysql", "9.7") => &EngineProfile::MYSQL_9,
            _ => self,
        }
    }

    /// The engine with this name or alias, in any case.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static EngineProfile> {
        let is_it = |known: &&str| known.eq_ignore_ascii_case(name);
        let all = [&EngineProfile::POSTGRESQL, &EngineProfile::MYSQL];
        all.into_iter().find(|engine| is_it(&engine.name) || engine.aliases.iter().any(is_it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engine_is_found_by_any_of_its_spellings() {
        let name_of = |given| EngineProfile::named(given).map(|engine| engine.name);
        assert_eq!(name_of("Postgres"), Some("postgresql"));
        assert_eq!(name_of("aurora-mysql"), Some("mysql"));
        assert_eq!(name_of("MariaDB"), Some("mysql"));
        assert_eq!(name_of("oracle"), None);
    }
}
