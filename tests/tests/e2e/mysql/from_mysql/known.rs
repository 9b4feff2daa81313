//! Values and objects that are easy to copy wrongly, differences that must be repaired, and a source that is never idle.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::super::harness::{Session, connect, login, value};
use super::super::imports::Import;
use super::super::tools::{client, mysql_program, output};
use super::{ensure_equal, with_import};

const BEFORE: &str = r#"CREATE DATABASE known COLLATE latin1_bin; USE known; SET NAMES utf8mb4, sql_mode = '', time_zone = '+09:00';
    CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n; ALTER DATABASE known COLLATE utf8mb4_0900_ai_ci;
    CREATE TABLE typed (at TIMESTAMP(6), b BLOB, m MEDIUMBLOB, fixed BINARY(2), bits BIT(9), y YEAR, f FLOAT, d DOUBLE, s SET('a', 'b'), v VARBINARY(3));
    INSERT INTO typed VALUES (NOW(6), X'FF00', 'é', 'a', 5, 0, 3.40282346e38, -0e0, 'b', ''), (0, '', '', '', 0, 2026, 0.1, 5e-324, '', NULL);
    CREATE TABLE documents (j JSON);
    INSERT INTO documents SELECT JSON_OBJECT('a', at, 'b', b, 'c', JSON_ARRAY(m, JSON_OBJECT('d', fixed)), 'e', bits, 'f', f, 'g', d) FROM typed WHERE y = 0;
    INSERT INTO documents VALUES (NULL), ('null'), ('{}'), ('"😀\\"\\u0000"'), (CAST(1.50 AS JSON)), (JSON_ARRAY(0, CAST(5 AS DECIMAL))),
        (JSON_OBJECT('a', 5000000000, 'b', CAST(5 AS UNSIGNED), '"😀', 0.9999999999999999e0, 'c', JSON_ARRAY(TIME '-01:02:03.5')));
    CREATE TABLE days (id INT PRIMARY KEY, at TIMESTAMP NOT NULL, day DATE AS (DATE(at)) STORED, told VARCHAR(30) AS (CONCAT('é''', HOUR(at))) STORED);
    INSERT INTO days (id, at) VALUES (1, '2026-03-02 01:00:00');
    SET time_zone = '-03:30'; INSERT INTO days (id, at) VALUES (2, '2026-03-02 23:10:00');
    CREATE TABLE enums (id INT PRIMARY KEY, e ENUM('a', '', 'b')); INSERT INTO enums VALUES (1, 'unknown'), (2, '');
    CREATE SPATIAL REFERENCE SYSTEM 70000 NAME 'own' DEFINITION 'GEOGCS["own",DATUM["own",SPHEROID["own",6378137,298.25]],PRIMEM["Greenwich",0],UNIT["degree",0.017453292519943278],AXIS["Lat",NORTH],AXIS["Lon",EAST]]';
    CREATE TABLE places (p POINT NOT NULL SRID 70000, SPATIAL (p)); INSERT INTO places VALUES (ST_SRID(POINT(1, 2), 70000));
    CREATE TABLESPACE shared; CREATE TABLE faces (id INT AUTO_INCREMENT PRIMARY KEY, a VARCHAR(2) NOT NULL DEFAULT '😀?',
        b VARCHAR(9) DEFAULT (CONCAT('😁', a)), c CHAR(1) CHARSET utf16 DEFAULT '😁', g CHAR(2) CHARSET gb18030, f FLOAT NOT NULL DEFAULT 1.2345678) TABLESPACE shared;
    INSERT INTO faces (g) VALUES ('表');
    CREATE TABLE memory (id INT) ENGINE = MEMORY; INSERT INTO memory VALUES (1);
    CREATE TABLE large (a VARCHAR(9), b BIGINT UNSIGNED, n INT, PRIMARY KEY (a, b)) COMPRESSION = 'zlib'; SET cte_max_recursion_depth = 41000;
    INSERT INTO large WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 41000)
        SELECT ELT(n % 3 + 1, 'é', 'E', 'z'), 18446744073709551615 - n, 0 FROM numbers;
    SET sql_generate_invisible_primary_key = ON; CREATE TABLE keyless (n INT); INSERT INTO keyless VALUES (1), (2), (3); DELETE FROM keyless WHERE n = 1;
    SET sql_generate_invisible_primary_key = OFF; CREATE TABLE mysql.notes (id INT PRIMARY KEY); INSERT INTO mysql.notes VALUES (1);
    CREATE ROLE readers; GRANT SELECT ON known.* TO readers; CREATE USER clerk IDENTIFIED BY 'first' DEFAULT ROLE readers;
    ALTER USER readers IDENTIFIED WITH mysql_native_password; CREATE USER gone; GRANT SELECT ON known.* TO gone; GRANT EXECUTE ON FUNCTION twice TO clerk;
    CREATE DEFINER = clerk VIEW z AS SELECT id, '😀' AS face FROM enums; CREATE VIEW a AS SELECT twice(id) AS n FROM z;
    CREATE TRIGGER second BEFORE INSERT ON days FOR EACH ROW SET NEW.id = NEW.id + 100;
    CREATE TRIGGER first BEFORE INSERT ON days FOR EACH ROW PRECEDES second BEGIN SET NEW.id = NEW.id * 2; END;
    CREATE EVENT daily ON SCHEDULE EVERY 1 DAY DO DELETE FROM enums;
    SET timestamp = 1700000000; CREATE EVENT missed ON SCHEDULE AT '2024-01-01' DISABLE DO DO 0"#;
/// None of these may change what the import reads.
const SETTINGS: &str = "SET GLOBAL sql_select_limit = 1, GLOBAL sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH', \
    GLOBAL sql_quote_show_create = 0, GLOBAL group_concat_max_len = 4, GLOBAL autocommit = 0, GLOBAL time_zone = '+09:00', \
    GLOBAL show_gipk_in_create_table_and_information_schema = 0, GLOBAL transaction_isolation = 'READ-UNCOMMITTED', \
    GLOBAL completion_type = 'RELEASE', GLOBAL sql_safe_updates = 1";
const LOGGED: &str = "USE known; UPDATE mysql.rds_heartbeat2 SET value = 1; INSERT INTO mysql.notes VALUES (2);
    ALTER USER rdsadmin@localhost IDENTIFIED BY 'new'; ALTER USER clerk IDENTIFIED BY 'second' RETAIN CURRENT PASSWORD; DROP USER gone;
    CREATE USER late; GRANT ALL ON *.* TO late; CREATE DEFINER = late VIEW y AS SELECT 1 AS n; CREATE VIEW b AS SELECT * FROM y;
    CREATE EVENT weekly ON SCHEDULE EVERY 1 WEEK DO DO 0;
    BEGIN; INSERT INTO faces () VALUES (), (); ROLLBACK;
    SET binlog_format = STATEMENT; UPDATE keyless SET n = CRC32(UUID()) DIV 2; SET binlog_format = ROW";
/// The last statement stops replication.
const UNLOGGED: &str = "USE known; SET sql_log_bin = 0, sql_mode = ''; UPDATE large SET n = 1 WHERE a = 'z' LIMIT 1;
    UPDATE documents SET j = '[]' WHERE JSON_TYPE(j) = 'ARRAY'; UPDATE documents SET j = '[0, 5]' WHERE JSON_TYPE(j) = 'ARRAY';
    ALTER TABLE typed ADD CHECK (y <> 1999);
    CREATE PROCEDURE unseen() DO 0; INSERT INTO mysql.time_zone_name VALUES ('Later', 1); INSERT INTO enums VALUES (3, 'a');
    SET sql_log_bin = 1; UPDATE enums SET e = 'b' WHERE id = 3";

/// An account's first login after a start needs TLS, which the stock client has.
fn log_in_anew(port: u16, user: &str, password: &str) -> Result<Session> {
    let mut stock = client(&mysql_program("8.4", "mysql")?.to_string_lossy(), port);
    output(stock.args(["--user", user, "-e", "DO 0"]).env("MYSQL_PWD", password))?;
    login(port, user, password)
}

fn check_known(import: &mut Import<'_>) -> Result<()> {
    let mut source = connect(import.source)?;
    source.query(BEFORE)?;
    let mut source = connect(import.source)?;
    source.query(SETTINGS)?;
    import.follow()?;
    import.wait_for("caught up and compared; finish")?;
    source.query(LOGGED)?;
    import.wait_for("caught up and compared, after repairing `known`.`keyless`")?;
    // The copy's server stops with the command, and goes on where it was.
    import.interrupt()?;
    source.query(UNLOGGED)?;
    let comparison = import.cut_over(&["--compare-again"])?;
    source.query("SET GLOBAL show_gipk_in_create_table_and_information_schema = 1, GLOBAL sql_quote_show_create = 1")?;
    ensure_equal(import)?;
    let repaired =
        ["documents", "enums", "keyless", "large", "typed"].map(|name| format!("`known`.`{name}`"));
    ensure!(comparison["repaired"] == Value::from(repaired.to_vec()), "{comparison}");
    let port = import.cluster.writer_port();
    for password in ["first", "second"] {
        let sum = "SELECT SUM(known.twice(id)) FROM known.z";
        ensure!(value(&mut log_in_anew(port, "clerk", password)?, sum)? == "12");
    }
    let mut root = connect(port)?;
    for (query, expected) in [
        (
            "INSERT INTO known.faces () VALUES (); SELECT CONCAT_WS(' ', id, HEX(b), HEX(c), ROUND(f, 7)) FROM known.faces WHERE id > 1",
            "4 F09F9881F09F98803F D83DDE01 1.2345678",
        ),
        ("SELECT SUM(id) FROM mysql.notes", "3"),
        ("SELECT Name FROM mysql.time_zone_name", "Later"),
        ("SELECT COUNT(*) FROM mysql.user WHERE User RLIKE '^(sixfold|rdsadmin)'", "0"),
        (
            "SELECT COUNT(*) FROM mysql.global_grants WHERE USER = 'late' AND PRIV IN ('SET_ANY_DEFINER', 'SET_USER_ID')",
            "1",
        ),
        ("SELECT COUNT(*) FROM mysql.slave_master_info", "0"),
        ("SELECT COUNT(*) FROM information_schema.tables WHERE table_name LIKE 'sixfold%'", "0"),
    ] {
        let found = value(&mut root, query)?;
        ensure!(found == expected, "{query}: {found}");
    }
    let retain = "CALL mysql.rds_set_configuration('binlog retention hours', 1); CALL mysql.rds_show_configuration";
    ensure!(log_in_anew(port, "admin", "secret")?.query(retain)?.get("value") == Some("1"));
    let refused = log_in_anew(port, "clerk", "second")?.query(retain);
    ensure!(refused.is_err_and(|error| error.code() == Some(1370)), "anyone sets the retention");
    ensure!(root.query("SHOW REPLICA STATUS")?.rows.is_empty(), "the source is not forgotten");
    Ok(())
}

#[test]
fn everything_arrives_from_8_0_and_differences_are_repaired() -> Result<()> {
    with_import(("8.0", "8.4"), &[], check_known)
}

#[test]
fn everything_arrives_in_9_7_and_differences_are_repaired() -> Result<()> {
    with_import(("8.0", "9.7"), &[], check_known)
}

/// Two clients take turns, so that one always has a transaction open. A lock for reading is then never granted.
fn write_without_pause(port: u16, stop: &AtomicBool) -> Result<()> {
    let mut sessions = [connect(port)?, connect(port)?];
    std::thread::scope(|scope| {
        let clients = sessions.iter_mut().zip(1..).map(|(session, id)| {
            scope.spawn(move || {
                while !stop.load(SeqCst) {
                    session.query(&format!(
                        "BEGIN; UPDATE known.counts SET n = n + 1 WHERE id = {id}; DO SLEEP(0.0{id}1); \
                         INSERT INTO known.counts (n) VALUES (0); COMMIT"
                    ))?;
                }
                Ok(())
            })
        });
        Vec::from_iter(clients)
            .into_iter()
            .try_for_each(|client| client.join().ok().context("a client panicked")?)
    })
}

#[test]
fn a_table_that_is_always_written_to_is_copied_exactly_and_repaired() -> Result<()> {
    with_import(("8.4", "8.4"), &["--gtid-mode=ON", "--enforce-gtid-consistency=ON"], |import| {
        let (port, stop) = (import.source, AtomicBool::new(false));
        let mut source = connect(port)?;
        source.query(
            "CREATE DATABASE known; CREATE TABLE known.counts (id INT AUTO_INCREMENT PRIMARY KEY, n INT);
             INSERT INTO known.counts (n) VALUES (0), (0), (0)",
        )?;
        std::thread::scope(|scope| {
            let writing = scope.spawn(|| write_without_pause(port, &stop));
            let mut follow = || {
                import.follow()?;
                import.wait_for("caught up and compared; finish")?;
                let refused = import.cut_over(&[]).err().context("the source is written to")?;
                ensure!(refused.to_string().contains("still being written to"), "{refused}");
                // The DDL makes the table due again.
                import.connect_to_copy()?.query("UPDATE known.counts SET n = 9 WHERE id = 3")?;
                source.query("ALTER TABLE known.counts COMMENT 'due'")?;
                import.wait_for("after repairing `known`.`counts`")
            };
            let followed = follow();
            stop.store(true, SeqCst);
            followed.and(writing.join().ok().context("a client panicked")?)
        })?;
        import.cut_over(&[])?;
        ensure_equal(import)?;
        let has_history = format!(
            "SELECT GTID_SUBSET('{}', @@gtid_executed)",
            value(&mut source, "SELECT @@gtid_executed")?
        );
        ensure!(value(&mut connect(import.cluster.writer_port())?, &has_history)? == "1");
        Ok(())
    })
}
