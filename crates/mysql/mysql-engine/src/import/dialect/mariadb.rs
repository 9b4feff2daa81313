//! MariaDB 10.5 and later.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use innodb::Flavor;
use mysql::programs::{Programs, preferred};
use mywire::quote;

use super::table::{
    Checks, Clients, Comparison, Dialect, Loading, Replication, Settings, Source, System,
};
use crate::import::dump::local_client;
use crate::import::local::connect_to_copy;
use crate::import::remote::{Address, Place, Remote, Wait};
use crate::import::tables::SystemTable;
use crate::import::{checks, definitions, rows};

/// What every session needs. It is enough for [`RESET`] to run, whatever the source's settings are.
const SESSION: &str = "SET NAMES utf8mb4 COLLATE utf8mb4_general_ci, sql_mode = '', time_zone = '+00:00', \
    wait_timeout = 2000000, net_write_timeout = 86400, lock_wait_timeout = 60, max_statement_time = 0, \
    sql_select_limit = 18446744073709551615, max_join_size = 18446744073709551615, sql_big_selects = 1, \
    max_session_mem_used = 9223372036854775807, tmp_disk_table_size = 18446744073709551615, \
    tmp_memory_table_size = 16777216, max_heap_table_size = 16777216, default_regex_flags = '', \
    system_versioning_asof = DEFAULT; ROLLBACK AND NO CHAIN NO RELEASE; SET autocommit = 1";
/// Gives all of a session's variables the defaults of the source's release, in place of what its global values and its
/// `init_connect` have set. Those for logging and replication stay, and so does one that the account may not change.
const RESET: &str = "BEGIN NOT ATOMIC FOR setting IN (SELECT variable_name AS name, \
    IF(variable_type RLIKE 'INT|DOUBLE', default_value, QUOTE(default_value)) AS value \
    FROM information_schema.system_variables WHERE variable_scope = 'SESSION' AND read_only = 'NO' \
    AND NOT session_value <=> default_value AND variable_name NOT RLIKE \
    '^(character_set_(client|connection|results)|collation_connection|log_|long_query|slow_|sql_log|binlog_|gtid_|server_id|wsrep_)') \
    DO BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; \
    EXECUTE IMMEDIATE CONCAT('SET SESSION ', setting.name, ' = ', setting.value); END; END FOR; END";

pub const DIALECT: Dialect = Dialect {
    name: "MariaDB",
    flavor: Flavor::Mariadb,
    clients: Clients {
        programs: preferred,
        sql: "mariadb",
        reading: &["--skip-print-query-on-error"],
        loading: &["--skip-print-query-on-error"],
        log: ("mariadb-binlog", &["--skip-gtid-strict-mode"]),
        remote: |_, verifies| {
            vec!["--ssl".to_owned(), format!("--ssl-verify-server-cert={}", u8::from(verifies))]
        },
        local: &["--skip-ssl"],
    },
    source: Source {
        session: || format!("{SESSION}; EXECUTE IMMEDIATE {}; {SESSION}", quote(RESET)),
        log_end: |_| "SHOW MASTER STATUS",
        position: |source| source.value("@@gtid_binlog_pos"),
        snapshot_place: Some("SHOW STATUS LIKE 'binlog_snapshot_%'"),
        lock: |names| format!("FLUSH LOCAL TABLES {} WITH READ LOCK", names.join(", ")),
        prepared: ("XA RECOVER FORMAT = 'SQL'", |mut row| row.pop()),
        ddl_marks: |from_tables| {
            format!(
                "SELECT SUM(CRC32(CONCAT_WS(' ', table_schema, table_name, create_time))) {from_tables}; \
                 CHECKSUM TABLE mysql.global_priv, mysql.db; SHOW GLOBAL STATUS WHERE Variable_name RLIKE \
                 '^Com_(create|alter|drop|rename|grant|revoke)' AND Variable_name NOT RLIKE 'table|index|sequence'"
            )
        },
    },
    checks: CHECKS,
    settings: SETTINGS,
    system: System {
        compared: &COMPARED,
        only_copied: &ONLY_COPIED,
        synchronized: &[],
        left_behind: &LEFT_BEHIND,
    },
    loading: Loading {
        define_account: |user, password| {
            mysql::define_account(user, "localhost", &mywire::password_hash(password))
        },
        before_rows: "SET NAMES utf8mb4, time_zone = '+00:00', \
    sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', foreign_key_checks = 0, check_constraint_checks = 0, \
    system_versioning_insert_history = 1;",
        creates_own_database: true,
        hides_wide_defaults: true,
        rounds_defaults_again: false,
        definition_line: definitions::without_compression,
        unstage: rows::unstage_by_loop,
        before_tables: |_, _, _| Ok(()),
        after_rows: upgrade,
        before_cutover: restore_status_of_events,
    },
    replication: Replication {
        follow,
        status: "SHOW SLAVE STATUS",
        column: str::to_owned,
        failure: None,
        pause: "STOP SLAVE SQL_THREAD",
        resume: |mode, until| {
            let until = until.map(|Place { file, offset }| {
                format!("UNTIL master_log_file = {}, master_log_pos = {offset}", quote(file))
            });
            format!(
                "SET GLOBAL slave_exec_mode = {mode}; START SLAVE SQL_THREAD {}",
                until.unwrap_or_default()
            )
        },
        skip: "SET GLOBAL sql_slave_skip_counter = 1",
        access_errors: &[],
        has_reached: |dir, position| {
            let wait = format!("SELECT MASTER_GTID_WAIT({}, 0)", quote(position));
            Ok(connect_to_copy(dir)?.query(&wait)?.value() == Some("0"))
        },
    },
    comparison: Comparison {
        definition: &DEFINITION,
        functions: "SELECT 1 FROM mysql.proc WHERE db NOT IN ('sys', 'mysql') AND type <> 'PROCEDURE'",
        doubts_cascades: None,
        of_view: "''",
        of_trigger: "event_object_table",
    },
};

const CHECKS: Checks = Checks {
    // Earlier series have other privileges.
    is_supported: |release| release.contains("MariaDB") && checks::series(release) >= Some((10, 5)),
    replaces_earlier: true,
    password_bytes_max: usize::MAX,
    privileges: &[
        "SELECT",
        "SHOW VIEW",
        "EXECUTE",
        "TRIGGER",
        "EVENT",
        "LOCK TABLES",
        "RELOAD",
        "PROCESS",
        "REPLICATION SLAVE",
        "BINLOG MONITOR",
        "SLAVE MONITOR",
    ],
    sources: ("SHOW ALL SLAVES STATUS", "@@log_slave_updates"),
    refused_tables: &[
        ("create_options RLIKE 'ENCRYPTED`?=.?YES|ENCRYPTION_KEY_ID'", "ENCRYPTED=YES"),
        (
            "table_type = 'SYSTEM VERSIONED' AND (table_schema, table_name) IN (SELECT table_schema, table_name FROM \
          information_schema.columns WHERE generation_expression = 'ROW END' AND data_type = 'bigint')",
            "versioning by transaction",
        ),
    ],
    refused: &[],
    warnings: &[(
        "SELECT dl FROM mysql.plugin UNION SELECT dl FROM mysql.func",
        "every database host needs these plugins",
    )],
    whole_rows: "NULL",
    sys_definer: "mariadb.sys@localhost",
};

const SETTINGS: Settings = Settings {
    variables: "SELECT LOWER(variable_name), IFNULL(global_value, ''), IFNULL(default_value, '') \
        FROM information_schema.system_variables WHERE variable_scope <> 'SESSION ONLY'",
    never_compared: &[],
    always_compared: "init_file innodb_encrypt_tables",
    before_it_existed: &[
        ("innodb_snapshot_isolation", "OFF"),
        ("character_set_collations", "utf8mb4=utf8mb4_general_ci,utf8mb3=utf8mb3_general_ci"),
    ],
    of_access: &[],
    optional_login: None,
    permanent: None,
    plugins: "SELECT DISTINCT plugin_library FROM information_schema.plugins WHERE plugin_status = 'ACTIVE' \
         AND plugin_type <> 'ENCRYPTION' AND plugin_library NOT LIKE 'provider%' \
         AND BINARY plugin_library NOT IN (SELECT BINARY dl FROM mysql.plugin) ORDER BY 1",
    of_copy: Vec::new,
};

const fn grants(name: &'static str) -> SystemTable {
    SystemTable {
        rows: "User NOT IN ('mariadb.sys', 'sixfold', 'sixfold_replica', 'sixfold_import')",
        unreplicated: &["`Grantor`", "`Timestamp`"],
        ..SystemTable::whole(name)
    }
}

const fn statistics(name: &'static str) -> SystemTable {
    SystemTable { is_sampled: true, ..SystemTable::whole(name) }
}

const COMPARED: [SystemTable; 20] = [
    grants("global_priv"),
    grants("db"),
    grants("tables_priv"),
    grants("columns_priv"),
    grants("procs_priv"),
    grants("proxies_priv"),
    grants("roles_mapping"),
    SystemTable {
        rows: "db <> 'sys' AND NOT (db = 'mysql' AND name IN ('AddGeometryColumn', 'DropGeometryColumn', \
               'rds_set_configuration', 'rds_show_configuration', 'sixfold_activate'))",
        unreplicated: &["`created`", "`modified`"],
        ..SystemTable::whole("proc")
    },
    SystemTable {
        // The cutover sets the status by itself, because replication disables the events that it creates.
        unreplicated: &["`created`", "`modified`", "`last_executed`", "`status`", "`originator`"],
        ..SystemTable::whole("event")
    },
    SystemTable::whole("func"),
    SystemTable::whole("plugin"),
    SystemTable::whole("servers"),
    SystemTable::whole("time_zone"),
    SystemTable::whole("time_zone_leap_second"),
    SystemTable::whole("time_zone_name"),
    SystemTable::whole("time_zone_transition"),
    SystemTable::whole("time_zone_transition_type"),
    statistics("table_stats"),
    statistics("column_stats"),
    statistics("index_stats"),
];

/// The writer's daemon maintains the first, and the others remain from releases that used them.
const ONLY_COPIED: [&str; 3] = ["rds_configuration", "host", "ndb_binlog_index"];

const LEFT_BEHIND: [(&str, &str); 6] = [
    ("general_log|slow_log", "they are logs"),
    ("user|help_(category|keyword|relation|topic)", "they come with the server's release"),
    (
        "gtid_slave_pos(_.+)?|wsrep_(allowlist|cluster|cluster_members|streaming_log)",
        "they describe the source's own replication",
    ),
    ("innodb_(table|index)_stats", "they describe the source's pages, and are computed again"),
    ("transaction_registry", "it serves only versioning by transaction, which is refused"),
    ("sixfold_import", "it has the state of this import"),
];

const DEFINITION: [(&str, &str, &str); 4] = [
    (
        "columns",
        // A type may end with a comment on its storage format, and 10.5 calls utf8mb3 utf8.
        "column_name, SUBSTRING_INDEX(column_type, ' /*', 1), REPLACE(collation_name, 'utf8mb3', 'utf8'), \
         is_nullable, column_default, extra, generation_expression",
        "TRUE",
    ),
    (
        "statistics",
        "index_name, non_unique, seq_in_index, column_name, sub_part",
        "column_name <> 'row_end'",
    ),
    (
        "partitions",
        "partition_name, subpartition_name, partition_method, partition_expression, partition_description",
        // The server adds partitions for history by itself.
        "partition_method <> 'SYSTEM_TIME'",
    ),
    (
        "key_column_usage",
        "column_name, referenced_table_name, referenced_column_name",
        "referenced_table_name IS NOT NULL",
    ),
];

/// Gives the system tables of an earlier series the copy's definitions.
fn upgrade(source: &mut Remote, programs: &Programs, dir: &Path, _: Wait<'_>) -> Result<()> {
    if Some(source.series) == checks::series(programs.series()) {
        return Ok(());
    }
    let mut upgrade = local_client(programs, "mariadb-upgrade", dir)?;
    let output =
        upgrade.args(["--force", "--upgrade-system-tables"]).stdin(Stdio::null()).output()?;
    ensure!(
        output.status.success(),
        "mariadb-upgrade failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

fn follow(address: &Address, source: &mut Remote, place: &Place) -> Result<String> {
    let position =
        source.value(&format!("BINLOG_GTID_POS({}, {})", quote(&place.file), place.offset))?;
    Ok(format!(
        "SET GLOBAL gtid_slave_pos = {}; CHANGE MASTER TO {}, master_use_gtid = slave_pos; START SLAVE",
        quote(&position),
        address.as_source("master", source.value("@@have_ssl")? == "YES")
    ))
}

/// Replication disables the events that it creates.
fn restore_status_of_events(
    source: &mut Remote,
    _: &Programs,
    dir: &Path,
    _: Wait<'_>,
) -> Result<()> {
    let mut local = connect_to_copy(dir)?;
    for event in source.rows("SELECT status, db, name FROM mysql.event")? {
        let [status, database, name] =
            &event.iter().map(|value| quote(value)).collect::<Vec<_>>()[..]
        else {
            continue;
        };
        local.query(&format!(
                "SET sql_log_bin = 0; UPDATE mysql.event SET status = {status}, created = created WHERE db = {database} AND name = {name}"
            ))?;
    }
    Ok(())
}
