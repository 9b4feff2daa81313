//! MySQL 8.4 and 9.7.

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

/// The tablespace of the dictionary. Those for undo have the ids just below.
const DICTIONARY: u32 = u32::MAX - 1;

pub const DIALECT: Dialect = Dialect {
    name: "MySQL",
    flavor: Flavor::Mysql,
    format: 2,
    distribution: Distribution {
        // No earlier release was tested.
        series: [("8.4", 2), ("9.7", 4)],
        is_release_build: |line| {
            !["-MariaDB", "-debug", "-cluster", "Percona"].iter().any(|word| line.contains(word))
        },
        variable: "SIXFOLD_MYSQLD",
        places: &[
            "/usr/sbin/mysqld",
            "/opt/sixfold/mysql-SERIES/bin/mysqld",
            "/opt/sixfold/mysql-SERIES/usr/sbin/mysqld",
        ],
        advice: "install MySQL 8.4 or 9.7, and set SIXFOLD_MYSQLD to its mysqld unless that is /usr/sbin/mysqld",
        installer: None,
        client: ("mysql", &["--ssl-mode=PREFERRED", "--get-server-public-key"]),
        imports: "open64 pread64 pwrite64 write rename unlink send recv bind accept",
    },
    options: Options {
        fixed: FIXED,
        reserved: RESERVED,
        defaults: DEFAULTS,
        only_in: &[("8.4", "mysql_native_password"), ("9.7", "innodb_native_foreign_keys")],
        implied: &[(("gtid_mode", "1"), ("enforce_gtid_consistency", "ON"))],
        audit: None,
        log_size: None,
        writer: &[],
        creation: &[("character_set_server", "utf8mb4")],
        permanent: Some("lower_case_table_names"),
        inherited: Some("partial_revokes"),
        without_binlog: &["--skip-log-bin"],
        held: "--skip-replica-start",
        without_clients: &[],
        export: &[
            "--mysqlx=0",
            "--secure-file-priv=NULL",
            "--skip-replica-start",
            "--binlog-expire-logs-auto-purge=0",
        ],
        runs_events: true,
        certificate_optional_in: None,
    },
    sql: Sql {
        probe: "ALTER INSTANCE ENABLE INNODB REDO_LOG",
        is_password_hash: |text| {
            text.len() == 70
                && text.starts_with("$A$")
                && text.bytes().all(|byte| byte.is_ascii_graphic())
        },
        password_hash_form: "one of caching_sha2_password, in 70 printable characters that begin with $A$",
        remove_first_accounts: "DROP USER root@localhost;\n",
        first_administrator: administrator,
        administrator,
        reload_certificate: "ALTER INSTANCE RELOAD TLS",
        compound: str::to_owned,
        replace_procedure: |name, rest| {
            vec![
                format!("DROP PROCEDURE IF EXISTS {name}"),
                format!("CREATE DEFINER = 'mysql.session'@localhost PROCEDURE {name}{rest}"),
            ]
        },
        has_activation: "SELECT 1 FROM information_schema.routines WHERE routine_schema = 'mysql' AND routine_name = 'sixfold_activate'",
        sources: "SELECT channel_name FROM performance_schema.replication_connection_configuration",
        start_sources: "START REPLICA",
        forget_import: Some("RESET REPLICA ALL FOR CHANNEL 'sixfold_import'"),
        events: "(SELECT event_schema AS db, event_name AS name, status FROM information_schema.events) AS events",
        has_retention: "SELECT COUNT(*), (SELECT COUNT(*) FROM mysql.rds_configuration) FROM information_schema.routines \
            WHERE routine_schema = 'mysql' AND routine_name IN ('rds_show_configuration', 'rds_set_configuration') \
            AND EXISTS (SELECT 1 FROM mysql.tables_priv WHERE User = 'mysql.session' AND Table_name = 'rds_configuration')",
        retention_engine: "ENGINE = InnoDB",
        // Aurora's master user may not turn off `sql_log_bin`, which this account of the server's own may.
        retention_security: "DEFINER",
        grant_retention: &[
            "GRANT SELECT, INSERT, UPDATE ON mysql.rds_configuration TO 'mysql.session'@localhost",
            "GRANT EXECUTE ON PROCEDURE mysql.rds_set_configuration TO 'mysql.session'@localhost",
        ],
        store_retention: "BEGIN DECLARE was_logged INT DEFAULT @@sql_log_bin; \
            DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; SET sql_log_bin = was_logged; RESIGNAL; END; \
            SET sql_log_bin = 0; INSERT INTO mysql.rds_configuration VALUES ('binlog retention hours', hours, '') \
            ON DUPLICATE KEY UPDATE value = hours; COMMIT; SET sql_log_bin = was_logged; END;",
        reset_binlog: "FLUSH LOCAL ENGINE LOGS; RESET BINARY LOGS AND GTIDS",
        before_verifying: "FLUSH LOCAL ENGINE LOGS; SHOW BINARY LOGS",
        libraries: "SELECT /*+ SET_VAR(lock_wait_timeout = 2) */ CONVERT(dl USING utf8mb4), \
            CONVERT(CONCAT('plugin ', LOWER(name)) USING utf8mb4) FROM mysql.plugin UNION ALL \
            SELECT CONVERT(dl USING utf8mb4), CONVERT(CONCAT('function ', name) USING utf8mb4) FROM mysql.func UNION ALL \
            SELECT CONVERT(CONCAT(SUBSTRING(component_urn, 8), '.so') USING utf8mb4), 'a component' FROM mysql.component \
            WHERE component_urn LIKE 'file://%' UNION ALL \
            SELECT CONVERT(plugin_library USING utf8mb4), CONVERT(CONCAT('plugin ', LOWER(plugin_name)) USING utf8mb4) \
            FROM information_schema.plugins WHERE plugin_library IS NOT NULL",
        counts: "SELECT UPPER(variable_name), variable_value FROM performance_schema.global_status WHERE variable_name IN \
            ('Innodb_buffer_pool_read_requests', 'Innodb_buffer_pool_reads', 'Innodb_row_lock_current_waits', 'Threads_connected') \
            UNION ALL SELECT 'MAX_CONNECTIONS', CAST(@@max_connections AS CHAR)",
        sessions: "SELECT processlist_id, thread_os_id, CONCAT_WS(' ', processlist_user, processlist_db, processlist_host), \
            processlist_state, 1000 * IFNULL(processlist_time, 0), HEX(LEFT(processlist_info, 1024)) FROM performance_schema.threads \
            WHERE name = 'thread/sql/one_connection' AND processlist_id IS NOT NULL",
        row_locks: "SELECT waiter.trx_mysql_thread_id, MIN(holder.trx_mysql_thread_id) FROM information_schema.innodb_trx waiter \
            LEFT JOIN performance_schema.data_lock_waits ON requesting_engine_transaction_id = waiter.trx_id \
            LEFT JOIN information_schema.innodb_trx holder ON holder.trx_id = blocking_engine_transaction_id \
            AND NOT holder.trx_requested_lock_id <=> blocking_engine_lock_id \
            WHERE waiter.trx_state = 'LOCK WAIT' GROUP BY 1",
        export_position: "SELECT REPLACE(@@gtid_executed, '\\n', '')",
        export_advice: |position| {
            let logins =
                "On 8.4, accounts with mysql_native_password need --mysql-native-password=ON.";
            match position {
                "" => format!(
                    "{logins} It has no GTIDs; to replicate from the writer, give the cluster gtid_mode=ON first."
                ),
                _ => format!(
                    "{logins} Its gtid_executed is '{position}'. To replicate from the writer, start it with --gtid-mode=ON \
                     --enforce-gtid-consistency=ON --event-scheduler=OFF, or its scheduled events would run twice."
                ),
            }
        },
    },
    reader: READER,
    has_upgrade_program: false,
    starts_in_data: true,
    // It ends its statements at once, and then sleeps for two seconds if it has any session.
    stops_within: Duration::from_millis(500),
    has_undo_in_system: false,
    reads_oldest_binlog: true,
    identity_files: &[b"auto.cnf"],
    pages_read_at_start: |space| match space {
        0 => 16,
        DICTIONARY => 512,
        // The headers of 128 rollback segments, and the undo logs that they keep for reuse.
        _ if Flavor::Mysql.is_own_space(space) => 400,
        _ => 4,
    },
};

/// A query for global variables, each as an assignment.
macro_rules! assignments {
    ($condition:literal) => {
        concat!(
            "SELECT CONCAT(variable_name, ' = ', IF(variable_value RLIKE '^-?[0-9]+([.][0-9]+)?$', variable_value, \
             QUOTE(variable_value))) FROM performance_schema.variables_info JOIN performance_schema.global_variables \
             USING (variable_name) ",
            $condition
        )
    };
}

const READER: Reader = Reader {
    defaults: &[("replica_parallel_workers", "4"), ("max_relay_log_size", "16M")],
    locked: &[
        ("read_only", "1"),
        ("super_read_only", "1"),
        ("event_scheduler", "OFF"),
        ("init_replica", ""),
        // Milliseconds between updates of the position from which the lag is computed.
        ("replica_checkpoint_period", "10"),
        ("replica_compressed_protocol", "0"),
        ("replica_exec_mode", "STRICT"),
        ("replica_max_allowed_packet", "1G"),
        ("replica_net_timeout", "2000000"),
        ("replica_preserve_commit_order", "1"),
        ("replica_type_conversions", ""),
    ],
    fixed: &[
        ("log_replica_updates", "0"),
        ("replica_skip_errors", "OFF"),
        ("replicate_same_server_id", "1"),
        ("skip_replica_start", "1"),
        ("relay_log_recovery", "0"),
    ],
    // A client could otherwise make the server skip a transaction.
    also_locked: &["gtid_mode", "gtid_next", "gtid_purged", "sql_replica_skip_counter"],
    accept: Connection::accept_with_sha2,
    source_version: "8.4.0",
    answers: &[
        ("SELECT UNIX_TIMESTAMP()", Answer::Time),
        ("SELECT @@GLOBAL.SERVER_ID", Answer::Row(&["1"])),
        ("SELECT @@GLOBAL.SERVER_UUID", Answer::Row(&["00000000-0000-0000-0000-000000000001"])),
        ("SELECT @@GLOBAL.GTID_MODE", Answer::Own),
        ("SELECT @source_binlog_checksum", Answer::Row(&["NONE"])),
    ],
    // The pin has the channels of a writer that replicates from other servers.
    start: |Source { port, password, file, offset, .. }| {
        format!(
            "RESET REPLICA ALL; CHANGE REPLICATION SOURCE TO source_host = '127.0.0.1', source_port = {port}, \
             source_user = 'sixfold', source_password = '{password}', source_ssl = 0, source_auto_position = 0, \
             source_log_file = '{file}', source_log_pos = {offset}, source_connect_retry = 1; START REPLICA"
        )
    },
    status: Status {
        query: "SHOW REPLICA STATUS",
        applied_file: "Relay_Source_Log_File",
        applied_offset: "Exec_Source_Log_Pos",
        is_reading: "Replica_IO_Running",
        is_applying: "Replica_SQL_Running",
    },
    stop_reading: "STOP REPLICA IO_THREAD",
    last_registered: None,
    waiters: "SELECT id FROM information_schema.processlist \
        WHERE state IN ('Waiting for GTID to be committed', 'Waiting for the replica SQL thread to advance position')",
    appliers: "SELECT id FROM information_schema.processlist WHERE user = 'system user' AND IFNULL(state, '') NOT LIKE '%source%'",
    changed_settings: assignments!("WHERE variable_source = 'DYNAMIC'"),
    all_settings: Some(assignments!("")),
    chunk_limits: "SET max_execution_time = 2000, lock_wait_timeout = 1",
    snapshot_with_place: mysql_seam::SNAPSHOT_AT_END_OF_LOG,
    own_tables: "_stats$|_log$|^gtid_executed$|^slave_|^replication_",
    has_table_checksums: false,
};

/// A dump of accounts grants `PROXY`, as the administrator of a stock server may. Only an account that has that right can
/// pass it on with `GRANT`, and the daemon's sessions have no account.
fn administrator(user: &str, host: &str, password_hash: &str) -> String {
    let [user, host, hash] = [user, host, password_hash].map(quote);
    let account = format!("{user}@{host}");
    format!(
        "CREATE USER IF NOT EXISTS {account} IDENTIFIED WITH caching_sha2_password AS {hash};\n\
         ALTER USER {account} IDENTIFIED WITH caching_sha2_password AS {hash} ACCOUNT UNLOCK;\n\
         GRANT ALL ON *.* TO {account} WITH GRANT OPTION;\n\
         INSERT IGNORE INTO mysql.proxies_priv (User, Host, With_grant) VALUES ({user}, {host}, 1);\n\
         FLUSH PRIVILEGES;\n"
    )
}

const FIXED: &[(&str, &str, Change, &str)] = &[
    ("innodb_flush_log_at_trx_commit", "1", AtRunTime, DURABLE),
    ("sync_binlog", "1", AtRunTime, DURABLE),
    ("binlog_error_action", "ABORT_SERVER", AtRunTime, BINLOG),
    ("binlog_format", "ROW", AtRunTime, BINLOG),
    ("log_bin", "binlog", AtStart, BINLOG),
    (
        "binlog_transaction_compression",
        "0",
        AtRunTime,
        "a replica's daemon must read the binary log",
    ),
    (
        "binlog_expire_logs_auto_purge",
        "0",
        AtRunTime,
        "Sixfold purges the binary logs by their age in the volume",
    ),
    (
        "innodb_native_foreign_keys",
        "1",
        AtStart,
        "a REPLACE of a parent row would otherwise keep its children on the writer and delete them on replicas",
    ),
    ("disabled_storage_engines", "MyISAM,MRG_MYISAM,CSV,ARCHIVE,FEDERATED", AtStart, ENGINE),
    ("innodb_flush_method", "fsync", AtStart, FILE_CALLS),
    ("innodb_use_native_aio", "0", AtStart, FILE_CALLS),
    ("persisted_globals_load", "0", AtStart, "a server's settings are the cluster's parameters"),
    ("mysqlx", "0", AtStart, "the router speaks only the classic protocol"),
    ("innodb_page_size", "16384", AtStart, FORMAT),
    ("innodb_checksum_algorithm", "crc32", AtRunTime, FORMAT),
    ("innodb_log_checksums", "1", AtRunTime, FORMAT),
    ("innodb_redo_log_encrypt", "0", AtRunTime, ENCRYPTION),
    ("innodb_undo_log_encrypt", "0", AtRunTime, ENCRYPTION),
    ("default_table_encryption", "0", AtRunTime, ENCRYPTION),
    ("binlog_encryption", "0", AtRunTime, ENCRYPTION),
    ("innodb_extend_and_initialize", "0", AtRunTime, CACHE),
    ("innodb_doublewrite", "OFF", AtRunTime, CACHE),
    ("innodb_force_recovery", "0", AtStart, CACHE),
    ("innodb_read_only", "0", AtStart, CACHE),
    ("innodb_dedicated_server", "0", AtStart, CACHE),
    ("innodb_buffer_pool_dump_at_shutdown", "0", AtRunTime, CACHE),
    ("innodb_buffer_pool_dump_now", "0", AtRunTime, CACHE),
    ("innodb_buffer_pool_load_at_startup", "0", AtStart, CACHE),
];

const RESERVED: &[(&[&str], &str)] = &[
    (
        &[
            "binlog_do_db",
            "binlog_ignore_db",
            "log_replica_updates",
            "log_slave_updates",
            "sql_log_bin",
        ],
        BINLOG,
    ),
    (&["log_bin_index", "tc_heuristic_recover"], BINLOG),
    (&["datadir", "innodb_data_file_path", "innodb_data_home_dir", "innodb_directories"], CACHE),
    (&["innodb_log_group_home_dir", "innodb_undo_directory", "innodb_temp_data_file_path"], CACHE),
    (&["innodb_temp_tablespaces_dir", "innodb_doublewrite_dir", "relay_log_index"], CACHE),
    (
        &["chroot", "initialize", "initialize_insecure", "defaults_file", "defaults_extra_file"],
        CACHE,
    ),
    (
        &["early_plugin_load", "keyring_migration_source", "keyring_migration_destination"],
        ENCRYPTION,
    ),
    (
        &["innodb_log_file_size", "innodb_log_files_in_group"],
        "MySQL has innodb_redo_log_capacity instead",
    ),
    // Its full name begins with `enable_`, which is also a prefix that any switch may have.
    (&["cascade_triggers"], "it has no effect with innodb_native_foreign_keys, which is always on"),
    (
        &["port", "bind_address", "networking", "user", "admin_address"],
        "use --port, --listen or --user",
    ),
    (&["socket", "pid_file", "server_id", "init_file"], "Sixfold sets it for each instance"),
    (
        &["grant_tables", "replica_start", "slave_start", "daemonize", "upgrade"],
        "Sixfold supervises the server",
    ),
];

const DEFAULTS: &[(&str, &str)] = &[
    // conda-forge's build has another default.
    ("character_set_server", "utf8mb4"),
    // Most accounts from Aurora use it, and a restore or a clone has none of its source's parameters.
    ("mysql_native_password", "ON"),
    // A starting server waits for a copy of the newest binary log, and recovery reads it.
    ("max_binlog_size", "8M"),
    ("binlog_expire_logs_seconds", "0"),
    ("log_bin_trust_function_creators", "1"),
    // A router's clients share its address, and one client's errors must not block the others.
    ("host_cache_size", "0"),
    ("innodb_read_io_threads", "8"),
    // The files take no space, and a large log means few page writes.
    ("innodb_redo_log_capacity", "1G"),
    // Writing a page early only costs CPU time. The server still writes at its usual highest rate as the log fills.
    ("innodb_io_capacity", "200"),
    ("innodb_io_capacity_max", "20000"),
    // A write to the log is only a copy in memory, which takes less than waking another thread.
    ("innodb_log_writer_threads", "0"),
    // The volume needs no page to be written.
    ("innodb_fast_shutdown", "2"),
    ("secure_file_priv", "NULL"),
    ("general_log_file", "../run/general.log"),
    ("slow_query_log_file", "../run/slow.log"),
];
