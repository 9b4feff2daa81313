//! MySQL 8.0 and later, read with no more privileges than the master user of Aurora MySQL 3 has.

use std::path::Path;

use anyhow::{Context as _, Result};
use innodb::Flavor;
use mysql::programs::{Programs, of_series};
use mywire::quote;

use super::table::{
    Checks, Clients, Comparison, Dialect, Loading, Replication, Settings, Source, System,
};
use crate::import::remote::{Address, Place, Remote};
use crate::import::replication::Status;
use crate::import::tables::SystemTable;
use crate::import::{checks, definitions, dictionary, rows};

/// The first writer of the imported volume removes the channel of this name.
const CHANNEL: &str = "FOR CHANNEL 'sixfold_import'";

/// MySQL cannot tell a variable's own default, so this names each that bears on the import's queries.
const SESSION: &str = "SET NAMES utf8mb4 COLLATE utf8mb4_0900_ai_ci, sql_mode = '', time_zone = '+00:00', timestamp = DEFAULT, \
    wait_timeout = 2000000, net_write_timeout = 86400, lock_wait_timeout = 60, max_execution_time = 0, \
    sql_select_limit = 18446744073709551615, max_join_size = 18446744073709551615, sql_big_selects = 1, \
    sql_auto_is_null = 0, sql_buffer_result = 0, sql_safe_updates = 0, sql_quote_show_create = 1, \
    show_create_table_verbosity = 0, show_create_table_skip_secondary_engine = 1, information_schema_stats_expiry = 0, \
    group_concat_max_len = 4294967295, max_sort_length = 1024, sort_buffer_size = 8388608, tmp_table_size = 16777216, \
    max_heap_table_size = 16777216, div_precision_increment = 4, lc_messages = 'en_US', lc_time_names = 'en_US', \
    parser_max_mem_size = 18446744073709551615, range_optimizer_max_mem_size = 8388608, completion_type = 0, \
    optimizer_switch = 'default', use_secondary_engine = OFF \
    /*!80030 , show_gipk_in_create_table_and_information_schema = 1 */; ROLLBACK; SET autocommit = 1";

pub const DIALECT: Dialect = Dialect {
    name: "MySQL",
    flavor: Flavor::Mysql,
    clients: Clients {
        programs: || of_series("8.4").or_else(|error| of_series("9.7").ok().ok_or(error)),
        sql: "mysql",
        reading: &["--skip-reconnect"],
        loading: &["--skip-reconnect", "--default-character-set=utf8mb4"],
        log: ("mysqlbinlog", &[]),
        remote: remote_options,
        local: &["--no-login-paths", "--ssl-mode=DISABLED"],
    },
    source: Source {
        session: || SESSION.to_owned(),
        log_end: |series| {
            if series < (8, 2) { "SHOW MASTER STATUS" } else { "SHOW BINARY LOG STATUS" }
        },
        position: |source| source.end().map(|end| format!("{}:{}", end.file, end.offset)),
        snapshot_place: None,
        lock: |names| format!("LOCK TABLES {} READ", names.join(" READ, ")),
        prepared: ("XA RECOVER CONVERT XID", xa_identifier),
        ddl_marks: |from_tables| {
            format!(
                "SELECT SUM(CRC32(CONCAT_WS(' ', table_schema, table_name, create_time))) {from_tables}; \
                 SELECT SUM(CRC32(CONCAT_WS(' ', table_schema, table_name, column_name, ordinal_position, column_type, \
                 column_default))) FROM information_schema.columns; \
                 SELECT SUM(CRC32(CONCAT_WS(' ', table_schema, table_name, index_name))) FROM information_schema.statistics; \
                 SHOW GLOBAL STATUS WHERE Variable_name RLIKE '^Com_(create|alter|drop|rename)' \
                 AND Variable_name NOT RLIKE 'table|index|user|role'"
            )
        },
    },
    checks: CHECKS,
    settings: SETTINGS,
    system: System {
        compared: &[],
        only_copied: &[],
        synchronized: &SYNCHRONIZED,
        left_behind: &LEFT_BEHIND,
    },
    loading: Loading {
        define_account: |user, password| {
            format!(
                "DROP USER IF EXISTS {user}@localhost; \
                 CREATE USER {user}@localhost IDENTIFIED WITH caching_sha2_password BY {}",
                quote(password)
            )
        },
        before_rows: "SET NAMES utf8mb4, time_zone = '+00:00', sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', \
            foreign_key_checks = 0;",
        creates_own_database: false,
        hides_wide_defaults: false,
        rounds_defaults_again: true,
        definition_line: |line| definitions::without_compression(&in_own_innodb_file(line)),
        unstage: rows::unstage_by_statements,
        before_tables: dictionary::define_reference_systems,
        after_rows: dictionary::synchronize,
        before_cutover: dictionary::synchronize_finally,
    },
    replication: Replication {
        follow,
        status: "SHOW REPLICA STATUS",
        column: |name| name.replace("Slave", "Replica").replace("Master", "Source"),
        failure: Some(
            "SELECT last_error_message FROM performance_schema.replication_applier_status_by_worker \
             WHERE last_error_number <> 0",
        ),
        pause: "STOP REPLICA SQL_THREAD",
        resume: |mode, until| {
            let until = until.map(|Place { file, offset }| {
                format!("UNTIL source_log_file = {}, source_log_pos = {offset}", quote(file))
            });
            format!(
                "SET GLOBAL replica_exec_mode = {mode}; START REPLICA SQL_THREAD {} {CHANNEL}",
                until.unwrap_or_default()
            )
        },
        skip: "SET GLOBAL sql_replica_skip_counter = 1",
        access_errors: &["1044", "1045", "1142", "1143", "1356", "1370", "1449"],
        has_reached,
    },
    comparison: Comparison {
        definition: &DEFINITION,
        functions: "SELECT 1 FROM information_schema.routines WHERE routine_schema <> 'sys' AND routine_type = 'FUNCTION'",
        // A REPLACE of a parent has kept a child's row on 9.7, and its replay has deleted that row.
        doubts_cascades: Some(
            "SELECT 1 FROM performance_schema.global_variables \
             WHERE variable_name = 'innodb_native_foreign_keys' AND variable_value = 'OFF'",
        ),
        of_view: "definer, security_type, check_option",
        // A trigger that was created among other statements ends with their semicolon, which the copy's does not.
        of_trigger: "event_object_table, event_manipulation, action_timing, action_order, definer, sql_mode, \
            SHA2(REGEXP_REPLACE(action_statement, '[;[:space:]]+$', ''), 256)",
    },
};

/// A query for the indexes whose entries are computed from a `TIMESTAMP`, also through a virtual column.
macro_rules! zoned_indexes {
    () => {
        "SELECT DISTINCT CONCAT(table_schema, '.', table_name, ' (', index_name, ')') FROM (SELECT table_schema, table_name, \
         index_name, IFNULL(expression, generation_expression) AS formula FROM information_schema.statistics \
         LEFT JOIN information_schema.columns USING (table_schema, table_name, column_name) \
         WHERE expression IS NOT NULL OR extra LIKE 'VIRTUAL%') computed JOIN information_schema.columns USING (table_schema, table_name) \
         WHERE (data_type = 'timestamp' OR extra LIKE 'VIRTUAL%' AND (table_schema, table_name) IN (SELECT table_schema, table_name \
         FROM information_schema.columns WHERE data_type = 'timestamp')) \
         AND LOCATE(CONCAT('`', REPLACE(column_name, '`', '``'), '`'), CONVERT(formula USING utf8mb4) COLLATE utf8mb4_general_ci)"
    };
}

const CHECKS: Checks = Checks {
    // Earlier releases have other names for replication's statements and variables.
    is_supported: |release| {
        let patch = release.split(['.', '-']).nth(2).and_then(|patch| patch.parse::<u32>().ok());
        Flavor::of_version(release) == Flavor::Mysql
            && !release.contains("MariaDB")
            && (checks::series(release), patch) >= (Some((8, 0)), Some(26))
    },
    replaces_earlier: false,
    password_bytes_max: 32,
    privileges: &[
        "SELECT",
        "SHOW VIEW",
        "TRIGGER",
        "EVENT",
        "LOCK TABLES",
        "PROCESS",
        "REPLICATION SLAVE",
        "REPLICATION CLIENT",
        "XA_RECOVER_ADMIN",
    ],
    sources: ("SHOW REPLICA STATUS", "@@log_replica_updates"),
    refused_tables: &[(
        "create_options RLIKE '(?i)ENCRYPTION=.Y'",
        "ENCRYPTION='Y', in place of which Sixfold encrypts volumes",
    )],
    refused: &[
        (
            concat!(
                zoned_indexes!(),
                " AND NOT (CONVERT_TZ('2026-01-09', '+00:00', @@GLOBAL.time_zone) = '2026-01-09' \
                 AND CONVERT_TZ('2026-07-14', '+00:00', @@GLOBAL.time_zone) = '2026-07-14')"
            ),
            "these indexes compute their entries from a TIMESTAMP, and the copy would do that in UTC, which is not the source's \
             time zone; drop them on the source, and create them again after the cutover",
        ),
        (
            "SELECT schema_name FROM information_schema.schemata WHERE default_encryption = 'YES'",
            "these databases have DEFAULT ENCRYPTION='Y', in place of which Sixfold encrypts volumes; alter them first",
        ),
        (
            "SELECT schema_name FROM information_schema.schemata_extensions WHERE options LIKE '%READ ONLY=1%'",
            "these databases are READ ONLY, which the copy cannot be while it is filled; alter them first",
        ),
        (
            "SELECT NULL FROM DUAL WHERE FALSE \
             /*!90200 UNION SELECT CONCAT(library_schema, '.', library_name) FROM information_schema.libraries */",
            "libraries of stored programs cannot be imported; drop these first",
        ),
    ],
    warnings: &[
        (
            "SELECT CONCAT(User, '@', Host) FROM mysql.user WHERE Host NOT IN ('%', 'localhost') AND account_locked = 'N' \
             AND User NOT LIKE 'rds%'",
            "these accounts are tied to their clients' addresses, but a server sees that of its router; before the cutover, \
             use RENAME USER on the source to give them the host '%'",
        ),
        (
            "SELECT CONCAT(User, '@', Host) FROM mysql.user WHERE authentication_string = '' AND account_locked = 'N' \
             AND plugin IN ('caching_sha2_password', 'mysql_native_password', 'sha256_password') AND User NOT LIKE 'rds%'",
            "these accounts have no password, and even those of localhost may admit clients at the cluster's endpoints; \
             give them one, or lock them",
        ),
        (
            zoned_indexes!(),
            "these indexes compute their entries from a TIMESTAMP, and the copy does that in UTC; if the application's sessions \
             have another time zone, create them again in such a session after the cutover",
        ),
        (
            "SELECT CONCAT('plugin ', name) FROM mysql.plugin UNION ALL SELECT CONCAT('function ', name) FROM mysql.func \
             UNION ALL SELECT CONCAT('component ', component_urn) FROM mysql.component",
            "these are not imported; if they are needed, install them again after the cutover",
        ),
        (
            "SELECT CONCAT(User, '@', Host, ' (', plugin, ')') FROM mysql.user WHERE account_locked = 'N' AND User NOT LIKE 'rds%' \
             AND plugin NOT IN ('caching_sha2_password', 'sha256_password', 'mysql_native_password')",
            "these accounts cannot log in until their plugin is installed, or they are given a password",
        ),
        (
            "SELECT DISTINCT CONCAT(schema_name, '.', table_name) FROM information_schema.column_statistics",
            "histograms are not copied; run ANALYZE TABLE ... UPDATE HISTOGRAM after the cutover for",
        ),
        (
            "SELECT resource_group_name FROM information_schema.resource_groups \
             WHERE resource_group_name NOT IN ('USR_default', 'SYS_default', 'SYS_internal')",
            "these resource groups are not copied",
        ),
    ],
    whole_rows: "IF(@@GLOBAL.binlog_row_value_options = '', NULL, 'an empty binlog_row_value_options')",
    sys_definer: "mysql.sys@localhost",
};

const SETTINGS: Settings = Settings {
    // The server does not tell a default, but only whether a value has been given, which the session's own values count for.
    variables: "SELECT LOWER(variable_name), IFNULL(variable_value, ''), \
        CASE WHEN variable_name IN ('foreign_key_checks', 'unique_checks', 'sql_quote_show_create') THEN 'ON' \
        WHEN variable_name IN ('sql_auto_is_null', 'sql_buffer_result', 'sql_safe_updates') THEN 'OFF' \
        WHEN variable_name = 'sql_select_limit' THEN '18446744073709551615' \
        WHEN variable_source = 'COMPILED' THEN IFNULL(variable_value, '') ELSE '(unknown)' END \
        FROM performance_schema.global_variables LEFT JOIN performance_schema.variables_info USING (variable_name)",
    never_compared: &[
        (
            "they describe the server's build, its host and its state, and nobody sets them",
            "build_id server_uuid innodb_version tls_certificates_enforced_validation statement_id",
        ),
        (
            "each instance has its own paths, listeners and certificates",
            "admin_* mysqlx* *_key_path *_auto_generate_rsa_keys auto_generate_certs create_admin_listener_thread \
             innodb_temp_tablespaces_dir innodb_doublewrite_* innodb_redo_log_archive_dirs persist_* container_aware",
        ),
        (
            "they belong to the source's replication and its role in that, which the cluster does not take over",
            "replica_* replication_* init_replica source_verify_checksum sync_source_info sql_replica_skip_counter \
             master_info_repository transaction_write_set_extraction group_replication_* super_read_only offline_mode \
             skip_replica_start skip_slave_start",
        ),
        (
            "they size caches, buffers and thread pools for the source's host, and change no result",
            "temptable_* connection_memory_chunk_size schema_definition_cache stored_program_definition_cache tablespace_definition_cache \
             innodb_buffer_pool_instances innodb_buffer_pool_in_core_file innodb_ddl_* innodb_page_cleaners \
             innodb_parallel_read_threads innodb_spin_wait_pause_multiplier innodb_sync_array_size server_memory",
        ),
        (
            "they tune InnoDB for the source's disks, and a volume is written in another way",
            "innodb_change_buffering innodb_idle_flush_pct innodb_redo_log_capacity innodb_use_fdatasync \
             innodb_fsync_threshold innodb_undo_tablespaces",
        ),
        (
            "they serve the server's own encryption, in place of which Sixfold encrypts volumes",
            "keyring_*",
        ),
    ],
    always_compared: "init_file default_table_encryption gtid_mode enable_cascade_triggers",
    before_it_existed: &[("restrict_fk_on_non_standard_key", "OFF")],
    of_access: &[(
        "partial_revokes",
        // With it, `_` and `%` in the name of a database are no wildcards.
        "SELECT CONCAT(User, '@', Host) FROM mysql.db WHERE User NOT LIKE 'mysql.%' AND Db RLIKE '[_%]' UNION \
         SELECT CONCAT(User, '@', Host) FROM mysql.user WHERE JSON_LENGTH(User_attributes, '$.Restrictions') > 0",
    )],
    optional_login: Some((
        "mysql_native_password",
        "SELECT CONCAT(User, '@', Host) FROM mysql.user WHERE plugin = 'mysql_native_password' AND account_locked = 'N' \
         AND User NOT IN ('rdsadmin', 'rdsrepladmin', 'rdsproxyadmin', 'rdswriteforwarduser', 'rdstopmgr')",
    )),
    permanent: Some("lower_case_table_names"),
    plugins: "SELECT DISTINCT plugin_library FROM information_schema.plugins WHERE plugin_status = 'ACTIVE' \
        AND plugin_type <> 'KEYRING' AND plugin_library IS NOT NULL AND BINARY plugin_library NOT IN (SELECT BINARY dl FROM mysql.plugin) ORDER BY 1",
    of_copy: options_of_copy,
};

/// Leaves out the accounts that come with the server, the import's own, and those with which AWS manages a server.
macro_rules! not_own {
    ($column:literal) => {
        concat!(
            $column,
            " NOT IN ('mysql.sys', 'mysql.session', 'mysql.infoschema', 'sixfold_import', 'rdsadmin', 'rdsrepladmin', \
             'rdsproxyadmin', 'rdswriteforwarduser', 'rdstopmgr')"
        )
    };
}

const fn grants(name: &'static str) -> SystemTable {
    SystemTable { rows: not_own!("User"), ..SystemTable::whole(name) }
}

/// A replayed account statement could name a privilege or a login method that the copy's series does not have.
const SYNCHRONIZED: [SystemTable; 18] = [
    grants("user"),
    grants("global_grants"),
    grants("db"),
    grants("tables_priv"),
    grants("columns_priv"),
    grants("procs_priv"),
    grants("proxies_priv"),
    grants("password_history"),
    SystemTable {
        rows: concat!(not_own!("FROM_USER"), " AND ", not_own!("TO_USER")),
        ..SystemTable::whole("role_edges")
    },
    SystemTable {
        rows: concat!(not_own!("USER"), " AND ", not_own!("DEFAULT_ROLE_USER")),
        ..SystemTable::whole("default_roles")
    },
    SystemTable::whole("servers"),
    SystemTable::whole("server_cost"),
    SystemTable::whole("engine_cost"),
    SystemTable::whole("time_zone"),
    SystemTable::whole("time_zone_leap_second"),
    SystemTable::whole("time_zone_name"),
    SystemTable::whole("time_zone_transition"),
    SystemTable::whole("time_zone_transition_type"),
];

/// Patterns for `LIKE`, of the tables with which AWS manages a server. It writes to some of them all the time.
const OF_AWS: [&str; 5] =
    [r"rds\_%", r"aurora\_%", r"bin\_log\_%", r"ro\_replica\_status", r"%\_log\_backup"];

const LEFT_BEHIND: [(&str, &str); 7] = [
    ("general_log|slow_log|audit_log_(filter|user)", "they are logs, or settings for those"),
    ("help_(category|keyword|relation|topic)", "they come with the server's release"),
    (
        "gtid_executed|slave_(master|relay_log|worker)_info|ndb_binlog_index|replication_asynchronous_connection_failover(_managed)?|\
         replication_group_(configuration_version|member_actions)",
        "they describe the source's own replication",
    ),
    ("innodb_(table|index)_stats", "they describe the source's pages, and are computed again"),
    ("plugin|component|func", "they name files of the source's release; the checks list those"),
    (
        "rds_.*|aurora_.*|bin_log_.*|ro_replica_status|.*_log_backup",
        "AWS manages a server with them",
    ),
    ("sixfold_import", "it has the state of this import"),
];

const DEFINITION: [(&str, &str, &str); 5] = [
    (
        "columns",
        // Early releases of 8.0 call utf8mb3 utf8.
        "column_name, column_type, REPLACE(collation_name, 'utf8mb3', 'utf8'), is_nullable, \
         REPLACE(column_default, 'utf8mb3', 'utf8'), extra, REPLACE(generation_expression, 'utf8mb3', 'utf8'), srs_id",
        "TRUE",
    ),
    (
        "statistics",
        "index_name, non_unique, seq_in_index, column_name, IF(index_type = 'SPATIAL', NULL, sub_part), is_visible, \
         collation <=> 'D', REPLACE(expression, 'utf8mb3', 'utf8')",
        "TRUE",
    ),
    (
        "partitions",
        "partition_name, subpartition_name, partition_method, partition_expression, partition_description",
        "TRUE",
    ),
    (
        "key_column_usage",
        "column_name, referenced_table_name, referenced_column_name",
        "referenced_table_name IS NOT NULL",
    ),
    ("table_constraints", "constraint_name, enforced", "constraint_type = 'CHECK'"),
];

fn remote_options(programs: &Programs, verifies: bool) -> Vec<String> {
    let mode = if verifies { "VERIFY_IDENTITY" } else { "PREFERRED" };
    // The client of 9.7 has mysql_native_password as a plugin, and looks for that only below /usr.
    let plugins = programs.server.ancestors().nth(2).map(|base| base.join("lib/mysql/plugin"));
    let plugins = plugins.filter(|dir| dir.is_dir());
    [
        "--no-login-paths".to_owned(),
        "--get-server-public-key".to_owned(),
        format!("--ssl-mode={mode}"),
    ]
    .into_iter()
    .chain(plugins.map(|dir| format!("--plugin-dir={}", dir.display())))
    .collect()
}

fn options_of_copy() -> Vec<String> {
    let fixed = [
        // This mode replays transactions with and without a GTID.
        "gtid_mode=OFF_PERMISSIVE",
        "enforce_gtid_consistency=OFF",
        "event_scheduler=OFF",
        "information_schema_stats_expiry=0",
        "restrict_fk_on_non_standard_key=OFF",
        "loose_mysql_native_password=ON",
        // The status shows how far replay is only as of its last checkpoint.
        "replica_parallel_workers=1",
        "replica_checkpoint_period=10",
    ];
    let synchronized = SYNCHRONIZED.iter().map(|table| table.name.replace('_', r"\_"));
    let ignored = synchronized.chain(OF_AWS.map(str::to_owned));
    let filters = ignored.map(|pattern| format!("replicate_wild_ignore_table=mysql.{pattern}"));
    fixed.map(str::to_owned).into_iter().chain(filters).collect()
}

/// A row has the format's number, the lengths of the two parts, and both together in hexadecimal digits.
fn xa_identifier(row: Vec<String>) -> Option<String> {
    let [format, first_bytes, _, both] = <[String; 4]>::try_from(row).ok()?;
    let middle = 2 * first_bytes.parse::<usize>().ok()?;
    let (first, second) = both.strip_prefix("0x")?.split_at_checked(middle)?;
    Some(format!("X'{first}',X'{second}',{format}"))
}

/// Makes the line with a table's options one for InnoDB, without a shared tablespace and without page compression.
fn in_own_innodb_file(line: &[u8]) -> Vec<u8> {
    const ENGINE: &[u8] = b" ENGINE=";
    let find = |text: &[u8], part: &[u8]| text.windows(part.len()).position(|found| found == part);
    let Some(at) = find(line, ENGINE).filter(|_| line.starts_with(b")")) else {
        return line.to_vec();
    };
    let named = &line[at + ENGINE.len()..];
    let rest = &named[find(named, b" ").unwrap_or(named.len())..];
    // The user's own text begins with the comment.
    let (options, comment) = rest.split_at(find(rest, b" COMMENT='").unwrap_or(rest.len()));
    let mut options = options.to_vec();
    for method in ["zlib", "lz4"] {
        let option = format!(" compression='{method}'");
        if let Some(at) = find(&options.to_ascii_lowercase(), option.as_bytes()) {
            options.drain(at..at + option.len());
        }
    }
    [b") ENGINE=InnoDB", &options[..], comment].concat()
}

/// It goes by the log's files and offsets, which works in every `gtid_mode`.
fn follow(address: &Address, source: &mut Remote, place: &Place) -> Result<String> {
    let (end, executed) = source.end_with_gtids()?;
    // Replay skips the transactions of this set, so it must have none after the place.
    let history = (end == *place && !executed.is_empty())
        .then(|| format!("SET GLOBAL gtid_purged = {}; ", quote(&format!("+{executed}"))));
    let cipher = source.rows("SHOW SESSION STATUS LIKE 'Ssl_cipher'")?.concat().pop();
    Ok(format!(
        "{}CHANGE REPLICATION SOURCE TO {}, source_log_file = {}, source_log_pos = {}, source_auto_position = 0, \
         source_retry_count = 2000000000, get_source_public_key = 1 {CHANNEL}; START REPLICA {CHANNEL}",
        history.unwrap_or_default(),
        address.as_source("source", cipher.is_some_and(|name| !name.is_empty())),
        quote(&place.file),
        place.offset
    ))
}

fn has_reached(dir: &Path, position: &str) -> Result<bool> {
    let (file, offset) = position.rsplit_once(':').context("a position has no offset")?;
    Ok(Status::of(dir)?.applied() >= Place { file: file.to_owned(), offset: offset.parse()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_loses_its_engine_its_tablespace_and_its_compression_but_not_its_comment() {
        for (line, expected) in [
            (") ENGINE=MEMORY DEFAULT CHARSET=latin1", ") ENGINE=InnoDB DEFAULT CHARSET=latin1"),
            (
                ") /*!50100 TABLESPACE `s` */ ENGINE=InnoDB ROW_FORMAT=COMPRESSED KEY_BLOCK_SIZE=8",
                ") ENGINE=InnoDB",
            ),
            (
                ") ENGINE=InnoDB COMPRESSION='ZLIB' COMMENT=' ENGINE=x COMPRESSION=''lz4'''",
                ") ENGINE=InnoDB COMMENT=' ENGINE=x COMPRESSION=''lz4'''",
            ),
            ("  `a` int COMMENT ' ENGINE=x'", "  `a` int COMMENT ' ENGINE=x'"),
        ] {
            assert_eq!((DIALECT.loading.definition_line)(line.as_bytes()), expected.as_bytes());
        }
    }
}
