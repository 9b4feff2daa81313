//! Whatever a session does on a MySQL writer, a replica that has caught up has the same rows.

use anyhow::{Context as _, Result, ensure};

use super::{on_both_series, up};
use crate::mysql::differential::{OPTIONS, Pair, check_seeds};
use crate::mysql::harness::connect;
use crate::mysql::workload::Templates;

/// `#` stands for a small number, `?` for a table, and `{a|b}` for a choice.
const TEMPLATES: Templates = Templates {
    keys: "{id INT PRIMARY KEY|id INT PRIMARY KEY|id INT AUTO_INCREMENT PRIMARY KEY|id INT|\
        id VARCHAR(9), PRIMARY KEY (id DESC, a)|id DECIMAL(9, 2) PRIMARY KEY}",
    columns: "a INT DEFAULT 7, b INT, s VARCHAR(40) DEFAULT {'x'|NULL|(UUID())}, t TIMESTAMP(6) NULL \
        {|DEFAULT CURRENT_TIMESTAMP(6) ON UPDATE CURRENT_TIMESTAMP(6)}, e ENUM('1', '', 'z'), f FLOAT, \
        l TEXT {|CHARSET latin1}, j JSON {|DEFAULT (JSON_OBJECT('r', RAND(), 'tags', JSON_ARRAY(1)))}",
    extras: "{||, UNIQUE (b)|, KEY (s)|, UNIQUE (l(9))|, CHECK (a < 9)|, day DATE AS (DATE(t)) STORED|\
        , twice INT AS (2 * a) VIRTUAL, KEY (twice)|, part DECIMAL(12, 8) AS (a / 7) STORED|\
        , h INT DEFAULT (RAND() * 99) INVISIBLE|, KEY ((a + b))|, KEY ((CAST(j->'$.tags' AS UNSIGNED ARRAY)))}",
    references: "{||, FOREIGN KEY (b) REFERENCES t0 (id) ON DELETE {CASCADE|SET NULL} {|ON UPDATE CASCADE}}",
    options: "{||||PARTITION BY KEY (id) PARTITIONS 2|ROW_FORMAT=REDUNDANT}",
    prologue: "SET sql_generate_invisible_primary_key = {0|1}",
    settings: &[
        "SET unique_checks = 0, foreign_key_checks = 0",
        "SET {unique_checks|foreign_key_checks|explicit_defaults_for_timestamp} = 0",
        "SET binlog_row_image = {MINIMAL|MINIMAL|NOBLOB}",
        "SET binlog_row_value_options = PARTIAL_JSON",
        "SET time_zone = '{+09:00|-07:30|+00:00}'",
        "SET timestamp = 17{0|6}#0#00#0.#",
        "SET sql_mode = '{|NO_AUTO_VALUE_ON_ZERO|TIME_TRUNCATE_FRACTIONAL|PAD_CHAR_TO_FULL_LENGTH|TRADITIONAL}'",
        "SET sql_mode = ''",
        "SET auto_increment_increment = 3, auto_increment_offset = 2",
        "SET NAMES {latin1|binary|utf8mb3}",
        "SET SESSION TRANSACTION ISOLATION LEVEL {READ COMMITTED|SERIALIZABLE}",
        "SET {div_precision_increment = 1|max_sort_length = 64|innodb_strict_mode = 0|old_alter_table = 1}",
        "SET {binlog_rows_query_log_events = 1|sql_generate_invisible_primary_key = 1|sql_log_bin = 0}",
        "SET autocommit = 0",
    ],
    dml: &[
        "{INSERT|INSERT|INSERT IGNORE|REPLACE} INTO ? (id, a, b) VALUES (#, #, #), (#, #, #)",
        "{INSERT|REPLACE} INTO ? (id, b, s, e, f, l) VALUES (#, #, 'é#', {1|2|'z'|'none'}, RAND(), REPEAT('ab', #00))",
        "{INSERT|REPLACE} INTO ? (id, t) VALUES (#, {NOW(6)|SYSDATE(6)|'2026-03-02 01:00:00'|'2026-10-25 22:30:00.5'})",
        "REPLACE INTO ? (id, j) VALUES (#, JSON_OBJECT('r', #.50, 'text', REPEAT('j', #000), 'tags', JSON_ARRAY(#, #)))",
        "REPLACE INTO ? (id) VALUES (#)",
        "INSERT INTO ? (id, b) VALUES (#, #) ON DUPLICATE KEY UPDATE a = a + 1, s = DEFAULT",
        "{INSERT|INSERT IGNORE|REPLACE} INTO ? (id, a, b) SELECT id + #, a, b FROM ? LIMIT 4",
        "UPDATE {|IGNORE} ? SET {a = a + 1|b = #|id = id + #|s = UUID()|a = b, b = a|l = CONCAT(l, 'c')|t = NOW(6)|\
         e = 'none'|j = JSON_SET(j, '$.r', #)|j = JSON_REMOVE(j, '$.tags[0]')} WHERE id {=|>} #",
        "UPDATE ? one JOIN ? two ON one.id = two.b SET one.a = two.a + 1",
        "DELETE {|IGNORE} FROM ? WHERE {id = #|b > #|TRUE} {|LIMIT 1}",
        "DELETE one FROM ? one JOIN ? two ON one.id = two.b",
        "CALL put(#)",
        "SELECT COUNT(*) FROM ?",
        "{SAVEPOINT|ROLLBACK TO} p",
    ],
    ddl: &[
        "TRUNCATE ?",
        "ALTER TABLE ? {ADD KEY (a)|FORCE|ADD n# INT DEFAULT #|ADD n# INT FIRST|DROP n#|MODIFY s VARCHAR(3)|\
         MODIFY t DATETIME(2)|CONVERT TO CHARSET latin1|ADD UNIQUE (a)|MODIFY e ENUM('z', '1')|MODIFY b INT NOT NULL} \
         {|, ALGORITHM = COPY}",
        "ALTER TABLE ? {ADD u# CHAR(36) DEFAULT (UUID())|ADD made# TIMESTAMP(6) NOT NULL|ADD KEY (b)|ADD KEY (f)|COMMENT '#'}",
        "RENAME TABLE t1 TO swap, t2 TO t1, swap TO t2",
        "DROP TABLE IF EXISTS made; CREATE TABLE made {SELECT id, UUID() AS u, a / 3 AS third FROM|LIKE} ?",
        "CREATE TEMPORARY TABLE t3 (id INT, a INT, b INT)",
        "CREATE TRIGGER noted# AFTER {INSERT|UPDATE|DELETE} ON t1 FOR EACH ROW REPLACE INTO t2 (id) VALUES (#)",
        "LOCK TABLES t0 WRITE, t1 WRITE, t2 WRITE, t3 WRITE",
        "{OPTIMIZE|ANALYZE} TABLE ?",
        "FLUSH BINARY LOGS",
    ],
};

const SCHEMA: &str = "CREATE DATABASE f; USE f; CREATE TABLE prices (id INT PRIMARY KEY, price INT, discount INT DEFAULT 0);
    INSERT INTO prices VALUES (1, 100, 50); CREATE TABLE parent (id INT PRIMARY KEY); INSERT INTO parent VALUES (1), (2);
    CREATE TABLE child (id INT PRIMARY KEY, parent INT, FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE);
    CREATE TABLE days (id INT PRIMARY KEY, at TIMESTAMP, n INT, day DATE AS (DATE(at)) STORED, part DECIMAL(12, 8) AS (n / 7) STORED);
    INSERT INTO child VALUES (1, 1), (2, 2)";
/// Scripts that a replica could get wrong, and whether it may start another server for them.
const KNOWN: [(&str, bool); 13] = [
    (
        "SET time_zone = '+09:00', div_precision_increment = 1; INSERT INTO days (id, at, n) VALUES (1, '2026-03-02 01:00:00', 1)",
        false,
    ),
    ("SET binlog_row_image = MINIMAL; UPDATE days SET id = 2", false),
    (
        "SET time_zone = '+13:00', div_precision_increment = 0; BEGIN; INSERT INTO parent VALUES (3); \
         INSERT INTO days (id, at, n) VALUES (3, '2026-03-02 01:00:00', 2); UPDATE days SET at = '2026-04-02 01:00:00' WHERE id = 2; COMMIT",
        false,
    ),
    ("SET binlog_row_image = MINIMAL; REPLACE INTO prices (id, price) VALUES (1, 80)", false),
    ("DELETE FROM parent WHERE id = 1", false),
    ("REPLACE INTO parent VALUES (2)", false),
    (
        "FLUSH BINARY LOGS; UPDATE prices SET price = 1; FLUSH BINARY LOGS; UPDATE prices SET price = 2",
        false,
    ),
    ("CREATE TABLE made SELECT id, UUID() AS u FROM prices", false),
    ("XA START 'x'; UPDATE prices SET price = 3; XA END 'x'; XA PREPARE 'x'; XA COMMIT 'x'", false),
    ("SET sql_log_bin = 0; SELECT * FROM prices; SHOW TABLES; SET @a = 1", false),
    ("SET sql_log_bin = 0; BEGIN; UPDATE prices SET price = 4; DO SLEEP(4); BEGIN", true),
    ("ALTER TABLE prices ADD made TIMESTAMP(6) DEFAULT CURRENT_TIMESTAMP(6)", true),
    ("RESET BINARY LOGS AND GTIDS; DELETE FROM parent", true),
];

fn check_with(series: &str, options: &[&str]) -> Result<()> {
    let Some(cluster) = up(series, &[&OPTIONS, options].concat(), &[])? else { return Ok(()) };
    let log = || std::fs::read_to_string(cluster.data_dir().join("log/replica-1.log"));
    let stops = || {
        let is_stop =
            |line: &&str| line.contains("starting another server") && !line.contains("slow");
        log().map(|log| log.lines().filter(is_stop).count())
    };
    let mut pair = Pair::new(&cluster)?;
    connect(cluster.writer_port())?.query(SCHEMA)?;
    for (script, may_move) in KNOWN {
        pair.compare()?;
        let before = stops()?;
        connect(cluster.writer_port())?.query(&format!("USE f; {script}")).context(script)?;
        pair.compare().context(script)?;
        ensure!(may_move || stops()? == before, "it has moved after {script}\n{}", log()?);
    }
    // After each of these errors, MySQL leaves the inserted row out of its binary log.
    for (id, failing) in [(7, "INSERT INTO child VALUES (9, 99)"), (8, "TABLE prices")] {
        let mut session = connect(cluster.writer_port())?;
        session.query(&format!(
            "USE f; SET autocommit = 0; LOCK TABLES child WRITE; INSERT INTO child (id) VALUES ({id})"
        ))?;
        ensure!(session.query(failing).is_err(), "{failing}");
        session.query("COMMIT; UNLOCK TABLES")?;
        pair.compare().context(failing)?;
    }
    ensure!(!log()?.contains("replication failed"), "{}", log()?);
    check_seeds(&cluster, &mut pair, Some(&TEMPLATES))
}

fn check(series: &str) -> Result<()> {
    check_with(series, &[])
}

fn check_with_gtids(series: &str) -> Result<()> {
    check_with(series, &["--set=gtid_mode=ON", "--set=enforce_gtid_consistency=ON"])
}

on_both_series!(a_replica_has_the_writers_rows_after_random_statements, check);
on_both_series!(a_replica_has_the_writers_rows_with_gtids, check_with_gtids);
