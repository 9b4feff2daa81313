//! MariaDB 10.11 and 11.8.

use std::time::Duration;

use innodb::Flavor;
use mywire::quote;
use mywire::server::Connection;

use super::reader::{Answer, Reader, Source, Status};
use super::table::Change::{self, AtRunTime, AtStart};
use super::table::{
    BINLOG, CACHE, DURABLE, Dialect, Distribution, ENCRYPTION, ENGINE, FILE_CALLS, FORMAT, Options,
    Sql,
};

pub const DIALECT: Dialect = Dialect {
    name: "MariaDB",
    flavor: Flavor::Mariadb,
    format: 1,
    distribution: Distribution {
        // Earlier releases log the creation of a tablespace, and write the log file, in ways that were not examined.
        series: [("10.11", 18), ("11.8", 9)],
        is_release_build: |line| line.contains("-MariaDB") && !line.contains("-debug"),
        variable: "SIXFOLD_MARIADBD",
        places: &["/usr/sbin/mariadbd", "/opt/sixfold/mariadb-SERIES/usr/sbin/mariadbd"],
        advice: "install MariaDB 10.11 or 11.8 (Debian 12 or 13: `apt-get install mariadb-server-core mariadb-client-core`), \
            or set SIXFOLD_MARIADBD to its mariadbd; for MySQL itself, ask for version 8.4 or 9.7",
        installer: Some("mariadb-install-db"),
        client: ("mariadb", &["--ssl", "--ssl-verify-server-cert=0"]),
        imports: "open64 pread64 pwrite64 write rename unlink send recv bind accept4",
    },
    options: Options {
        fixed: FIXED,
        reserved: RESERVED,
        defaults: DEFAULTS,
        only_in: &ONLY_IN,
        implied: &[],
        audit: Some(AUDIT),
        log_size: Some("innodb_log_file_size"),
        writer: &[("log_slave_updates", "1")],
        creation: &[("character_set_server", "utf8mb4"), ("innodb_log_file_size", "8M")],
        permanent: None,
        inherited: None,
        // MariaDB 11.8 then maps a log for transactions that span engines. Only InnoDB's are prepared, so that stays empty.
        without_binlog: &["--skip-log-bin", "--log-tc=../tmp/tc.log"],
        held: "--skip-slave-start",
        without_clients: &["--extra-port=0"],
        export: &["--skip-ssl", "--innodb-undo-tablespaces=0"],
        runs_events: false,
        certificate_optional_in: Some("10.11"),
    },
    sql: Sql {
        probe: "BEGIN NOT ATOMIC TRUNCATE mysql.`sixfold probe`; END",
        is_password_hash: |text| {
            let digits = text.strip_prefix('*').filter(|digits| digits.len() == 40);
            digits.is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
        },
        password_hash_form: "an asterisk and 40 hexadecimal digits, as PASSWORD() returns",
        remove_first_accounts: "DELETE FROM mysql.global_priv WHERE User = 'root';\nDELETE FROM mysql.proxies_priv;\nFLUSH PRIVILEGES;\n",
        first_administrator,
        administrator,
        // `LOCAL` keeps the statement out of the binary log.
        reload_certificate: "FLUSH LOCAL SSL",
        compound: |text| format!("EXECUTE IMMEDIATE {}", quote(text)),
        replace_procedure: |name, rest| {
            vec![format!(
                "CREATE OR REPLACE DEFINER = 'mariadb.sys'@localhost PROCEDURE {name}{rest}"
            )]
        },
        has_activation: "SELECT 1 FROM mysql.proc WHERE db = 'mysql' AND name = 'sixfold_activate'",
        sources: "SHOW ALL SLAVES STATUS",
        start_sources: "START ALL SLAVES",
        forget_import: None,
        events: "mysql.event",
        // Those of release 0.3.0 do not look at `log_bin`.
        has_retention: "SELECT COUNT(*), (SELECT COUNT(*) FROM mysql.rds_configuration) FROM mysql.proc WHERE db = 'mysql' \
            AND (name = 'rds_show_configuration' OR name = 'rds_set_configuration' AND body LIKE '%@@log_bin%')",
        retention_engine: "ENGINE = Aria TRANSACTIONAL = 1",
        retention_security: "INVOKER",
        grant_retention: &[],
        store_retention: "SET STATEMENT sql_log_bin = 0 FOR INSERT INTO mysql.rds_configuration \
            VALUES ('binlog retention hours', hours, '') ON DUPLICATE KEY UPDATE value = hours; COMMIT;",
        reset_binlog: "FLUSH LOCAL ENGINE LOGS; RESET MASTER",
        before_verifying: "SHOW BINLOG EVENTS LIMIT 1; SET GLOBAL innodb_log_checkpoint_now = 1",
        libraries: LIBRARIES,
        counts: COUNTS,
        sessions: SESSIONS,
        row_locks: ROW_LOCKS,
        export_position: "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos; SELECT @@gtid_slave_pos",
        export_advice: |position| match position {
            "" => "It has no GTID position, because the writer's binary log is off or empty."
                .to_owned(),
            position => {
                format!("Its gtid_slave_pos is '{position}', so it can replicate from the writer.")
            }
        },
    },
    reader: READER,
    has_upgrade_program: true,
    starts_in_data: false,
    stops_within: Duration::from_secs(5),
    has_undo_in_system: true,
    reads_oldest_binlog: false,
    identity_files: &[],
    pages_read_at_start: |space| if space == 0 { 768 } else { 4 },
};

const READER: Reader = Reader {
    defaults: &[("slave_parallel_threads", "4"), ("max_relay_log_size", "16M")],
    locked: &[
        ("read_only", "1"),
        ("event_scheduler", "OFF"),
        ("gtid_strict_mode", "0"),
        ("init_slave", ""),
        ("secure_timestamp", "NO"),
        ("slave_ddl_exec_mode", "STRICT"),
        ("slave_exec_mode", "STRICT"),
        ("slave_max_allowed_packet", "1G"),
        ("slave_max_statement_time", "0"),
        ("slave_net_timeout", "2000000"),
        ("slave_run_triggers_for_rbr", "NO"),
        ("slave_type_conversions", ""),
        ("read_binlog_speed_limit", "0"),
        ("rpl_semi_sync_slave_enabled", "0"),
    ],
    fixed: &[("replicate_same_server_id", "1"), ("skip_slave_start", "1")],
    also_locked: &[],
    accept: Connection::accept,
    source_version: "10.11.0-MariaDB",
    answers: &[
        ("SELECT UNIX_TIMESTAMP()", Answer::Time),
        ("SHOW VARIABLES LIKE 'SERVER_ID'", Answer::Row(&["server_id", "1"])),
        ("SELECT @master_binlog_checksum", Answer::Row(&["NONE"])),
    ],
    start: |Source { port, password, file, offset, position }| {
        format!(
            "SET GLOBAL gtid_slave_pos = '{position}'; \
             CHANGE MASTER TO master_host = '127.0.0.1', master_port = {port}, master_user = 'sixfold', \
             master_password = '{password}', master_ssl = 0, master_ssl_verify_server_cert = 0, master_use_gtid = no, \
             master_log_file = '{file}', master_log_pos = {offset}, master_connect_retry = 1; START SLAVE"
        )
    },
    status: Status {
        query: "SHOW SLAVE STATUS",
        applied_file: "Relay_Master_Log_File",
        applied_offset: "Exec_Master_Log_Pos",
        is_reading: "Slave_IO_Running",
        is_applying: "Slave_SQL_Running",
    },
    stop_reading: "STOP SLAVE IO_THREAD",
    last_registered: Some("SELECT MAX(transaction_id) FROM mysql.transaction_registry"),
    waiters: "SELECT id FROM information_schema.processlist WHERE state LIKE 'Waiting in MASTER_GTID_WAIT%' \
        OR state = 'Waiting for the slave SQL thread to advance position'",
    appliers: "SELECT id FROM information_schema.processlist \
        WHERE user = 'system user' AND command IN ('Slave_SQL', 'Slave_worker')",
    changed_settings: "SELECT CONCAT(variable_name, ' = ', IF(numeric_max_value IS NULL, QUOTE(global_value), global_value)) \
        FROM information_schema.system_variables WHERE global_value_origin = 'SQL' AND variable_name NOT LIKE 'GTID%'",
    all_settings: None,
    chunk_limits: "SET max_statement_time = 2, lock_wait_timeout = 1",
    snapshot_with_place: "START TRANSACTION WITH CONSISTENT SNAPSHOT; SHOW STATUS LIKE 'binlog_snapshot_%'",
    own_tables: "_stats$|_log$|^gtid_slave_pos|^event$",
    has_table_checksums: true,
};

fn first_administrator(user: &str, host: &str, password_hash: &str) -> String {
    let (user, host, hash) = (quote(user), quote(host), quote(password_hash));
    format!(
        "CREATE USER {user}@{host} IDENTIFIED BY PASSWORD {hash};\n\
         GRANT ALL ON *.* TO {user}@{host} WITH GRANT OPTION;\n\
         INSERT INTO mysql.proxies_priv (User, Host, With_grant) VALUES ({user}, {host}, 1);\n"
    )
}

/// A dump of accounts grants `PROXY`, as the administrator of a stock server may.
fn administrator(user: &str, host: &str, password_hash: &str) -> String {
    let (definition, user, host) =
        (define_account(user, host, password_hash), quote(user), quote(host));
    format!(
        "INSERT IGNORE INTO mysql.proxies_priv (User, Host, With_grant) VALUES ({user}, {host}, 1); {definition}; \
         GRANT ALL ON *.* TO {user}@{host} WITH GRANT OPTION"
    )
}

/// Statements that create a MariaDB account or set its password, whatever the password policy.
#[must_use]
pub fn define_account(user: &str, host: &str, password_hash: &str) -> String {
    let login = format!(
        "JSON_OBJECT('plugin', 'mysql_native_password', 'authentication_string', {}, \
         'password_last_changed', UNIX_TIMESTAMP())",
        quote(password_hash)
    );
    format!(
        "INSERT INTO mysql.global_priv (User, Host, Priv) VALUES ({}, {}, {login}) \
         ON DUPLICATE KEY UPDATE Priv = JSON_MERGE_PATCH(JSON_REMOVE(Priv, '$.auth_or', '$.account_locked'), {login}); FLUSH PRIVILEGES",
        quote(user),
        quote(host)
    )
}

const FIXED: &[(&str, &str, Change, &str)] = &[
    ("innodb_flush_log_at_trx_commit", "1", AtRunTime, DURABLE),
    ("sync_binlog", "1", AtRunTime, DURABLE),
    ("sync_frm", "1", AtRunTime, DURABLE),
    ("aria_group_commit", "none", AtRunTime, DURABLE),
    ("debug_no_sync", "0", AtStart, DURABLE),
    ("init_rpl_role", "MASTER", AtStart, "recovery would otherwise roll back acknowledged commits"),
    ("binlog_format", "ROW", AtRunTime, BINLOG),
    ("log_bin", "binlog", AtStart, BINLOG),
    (
        "slave_compressed_protocol",
        "0",
        AtRunTime,
        "the writer's daemon checks a replica's requests",
    ),
    // The preload library enforces it for permanent tables, whatever `SET` does.
    ("enforce_storage_engine", "InnoDB", AtStart, ENGINE),
    ("innodb_flush_method", "fsync", AtStart, FILE_CALLS),
    ("innodb_use_native_aio", "0", AtStart, FILE_CALLS),
    ("innodb_use_atomic_writes", "0", AtStart, FILE_CALLS),
    ("innodb_log_file_buffering", "1", AtRunTime, FILE_CALLS),
    ("innodb_log_file_write_through", "0", AtRunTime, FILE_CALLS),
    ("innodb_data_file_write_through", "0", AtRunTime, FILE_CALLS),
    ("innodb_data_file_buffering", "1", AtRunTime, FILE_CALLS),
    ("binlog_large_commit_threshold", "18446744073709551615", AtRunTime, FILE_CALLS),
    ("innodb_log_file_mmap", "0", AtStart, FILE_CALLS),
    ("innodb_log_write_ahead_size", "512", AtStart, FILE_CALLS),
    ("innodb_log_buffer_size", "16777216", AtStart, FILE_CALLS),
    ("innodb_page_size", "16384", AtStart, FORMAT),
    ("innodb_checksum_algorithm", "full_crc32", AtRunTime, FORMAT),
    ("innodb_read_only_compressed", "1", AtRunTime, FORMAT),
    ("innodb_change_buffering", "none", AtRunTime, FORMAT),
    ("innodb_undo_log_truncate", "0", AtRunTime, FORMAT),
    ("innodb_undo_tablespaces", "0", AtStart, FORMAT),
    ("innodb_encrypt_tables", "0", AtRunTime, ENCRYPTION),
    ("innodb_encrypt_log", "0", AtStart, ENCRYPTION),
    ("innodb_doublewrite", "0", AtRunTime, CACHE),
    ("innodb_force_recovery", "0", AtStart, CACHE),
    ("innodb_read_only", "0", AtStart, CACHE),
    ("innodb_buffer_pool_dump_at_shutdown", "0", AtRunTime, CACHE),
    ("innodb_buffer_pool_dump_now", "0", AtRunTime, CACHE),
    ("innodb_buffer_pool_load_at_startup", "0", AtStart, CACHE),
    ("symbolic_links", "0", AtStart, CACHE),
];

const RESERVED: &[(&[&str], &str)] = &[
    (&["binlog_do_db", "binlog_ignore_db", "log_slave_updates", "sql_log_bin"], BINLOG),
    (&["log_bin_index", "log_basename", "tc_heuristic_recover", "wsrep_on"], BINLOG),
    (&["datadir", "aria_log_dir_path", "innodb_data_file_path", "innodb_data_home_dir"], CACHE),
    (&["innodb_log_group_home_dir", "innodb_undo_directory", "innodb_temp_data_file_path"], CACHE),
    (&["chroot", "bootstrap", "defaults_file", "defaults_extra_file"], CACHE),
    (&["file_key_management_filename", "hashicorp_key_management_vault_url"], ENCRYPTION),
    (&["port", "bind_address", "networking", "user"], "use --port, --listen or --user"),
    (&["socket", "pid_file", "server_id", "init_file"], "Sixfold sets it for each instance"),
    (&["grant_tables", "slave_start", "slave_skip_errors"], "Sixfold supervises the server"),
];

const DEFAULTS: &[(&str, &str)] = &[
    ("character_set_server", "utf8mb4"),
    // A starting server waits for a copy of the newest binary log, and recovery reads it.
    ("max_binlog_size", "2M"),
    ("aria_log_file_size", "8M"),
    ("log_bin_trust_function_creators", "1"),
    // A router's clients share its address, and one client's errors must not block the others.
    ("host_cache_size", "0"),
    ("innodb_read_io_threads", "8"),
    // The volume needs no page to be written.
    ("innodb_fast_shutdown", "2"),
    ("slave_net_timeout", "5"),
    ("slave_connections_needed_for_purge", "0"),
    ("binlog_gtid_index", "0"),
    ("general_log_file", "../run/general.log"),
    ("slow_query_log_file", "../run/slow.log"),
];

const ONLY_IN: [(&str, &str); 2] = [
    ("10.11", "innodb_change_buffering innodb_flush_method"),
    (
        "11.8",
        "binlog_gtid_index binlog_large_commit_threshold innodb_data_file_buffering innodb_data_file_write_through \
              innodb_log_file_write_through slave_connections_needed_for_purge",
    ),
];

const AUDIT: [(&str, &str); 2] =
    [("plugin_load_add", "server_audit"), ("server_audit_file_path", "../run/audit.log")];

/// The tables also list what this server could not load, and the view what its options have loaded.
const LIBRARIES: &str = "SET STATEMENT lock_wait_timeout = 2 FOR \
    SELECT CONVERT(dl USING utf8mb4), CONVERT(CONCAT('plugin ', LOWER(name)) USING utf8mb4) FROM mysql.plugin UNION ALL \
    SELECT CONVERT(dl USING utf8mb4), CONVERT(CONCAT('function ', name) USING utf8mb4) FROM mysql.func UNION ALL \
    SELECT CONVERT(PLUGIN_LIBRARY USING utf8mb4), CONVERT(CONCAT('plugin ', LOWER(PLUGIN_NAME)) USING utf8mb4) \
    FROM information_schema.PLUGINS WHERE PLUGIN_LIBRARY IS NOT NULL";

const COUNTS: &str = "SELECT variable_name, variable_value FROM information_schema.global_status WHERE variable_name IN \
    ('INNODB_BUFFER_POOL_READ_REQUESTS', 'INNODB_BUFFER_POOL_READS', 'INNODB_ROW_LOCK_CURRENT_WAITS', 'THREADS_CONNECTED') \
    UNION ALL SELECT 'MAX_CONNECTIONS', @@max_connections";
/// A statement is in its client's character set, which `info` would take for UTF-8.
const SESSIONS: &str = "SELECT id, tid, CONCAT_WS(' ', user, db, host), state, time_ms, HEX(LEFT(info_binary, 1024)) \
    FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND user <> 'system user'";
const ROW_LOCKS: &str = "SELECT waiter.trx_mysql_thread_id, MIN(holder.trx_mysql_thread_id) \
    FROM information_schema.innodb_trx waiter \
    LEFT JOIN information_schema.innodb_lock_waits ON requesting_trx_id = waiter.trx_id \
    LEFT JOIN information_schema.innodb_trx holder ON holder.trx_id = blocking_trx_id \
    AND NOT holder.trx_requested_lock_id <=> blocking_lock_id \
    WHERE waiter.trx_state = 'LOCK WAIT' GROUP BY 1";
