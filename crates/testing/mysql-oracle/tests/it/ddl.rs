//! Random DDL. The server refuses much of it, such as dropping an index that is not there, and that is a test too.

use anyhow::{Result, bail};

use crate::random::Random;
use crate::server::Session;

/// Changes that keep a ledger's rows. `N` becomes a digit.
const ALTERATIONS: &[&str] = &[
    "ADD INDEX iN (words(40), v)",
    "ADD INDEX iN (fixed DESC), ADD UNIQUE uN (wide, id)",
    "ADD UNIQUE uN (number)",
    "ADD INDEX iN (large(50))",
    "ADD INDEX iN ((CAST(document->'$.tags' AS UNSIGNED ARRAY)))",
    "ADD INDEX iN ((number + v))",
    "ADD FULLTEXT INDEX iN (words)",
    "DROP INDEX iN",
    "DROP INDEX iN",
    "DROP INDEX iN",
    "DROP INDEX uN",
    "DROP INDEX wide, ADD INDEX wide (wide)",
    "ADD COLUMN cN INT DEFAULT 7 FIRST",
    "ADD COLUMN cN VARCHAR(300) DEFAULT 'added' AFTER v",
    "ADD COLUMN cN CHAR(5) NOT NULL DEFAULT 'x'",
    "ADD COLUMN cN TEXT, ALGORITHM = INSTANT",
    "ADD COLUMN cN INT AS (v + id) VIRTUAL",
    "ADD INDEX iN (cN)",
    "DROP COLUMN cN",
    "DROP COLUMN cN",
    "MODIFY fixed CHAR(12) AFTER words",
    "FORCE",
    "ALGORITHM = COPY, FORCE",
    "ROW_FORMAT = REDUNDANT",
    "ROW_FORMAT = COMPACT",
    "ROW_FORMAT = DYNAMIC",
    "TABLESPACE = innodb_system",
    "TABLESPACE = shared",
    "TABLESPACE = innodb_file_per_table",
];

/// Statements about other tables and tablespaces. `N` becomes a digit.
const OTHERS: &[&str] = &[
    "CREATE TABLE d.sN (KEY (wide)) ROW_FORMAT = REDUNDANT SELECT id, wide, large FROM d.a LIMIT 300",
    "CREATE TABLE d.sN (id INT AUTO_INCREMENT, wide VARBINARY(760), large TEXT, PRIMARY KEY (id)) PARTITION BY HASH (id) PARTITIONS 2",
    "CREATE TABLE d.sN (id INT, wide VARBINARY(760), large LONGTEXT, PRIMARY KEY (wide(600), id)) TABLESPACE shared",
    "INSERT IGNORE INTO d.sN (id, wide, large) SELECT id, wide, LEFT(large, 12000) FROM d.b LIMIT 400",
    "INSERT IGNORE INTO d.sN (id, wide, large) SELECT id, wide, LEFT(large, 12000) FROM d.a ORDER BY id DESC LIMIT 400",
    "DELETE FROM d.sN ORDER BY wide LIMIT 350",
    "UPDATE d.sN SET large = REPEAT('u', 3000) LIMIT 60",
    "ALTER TABLE d.sN ADD COLUMN extra INT FIRST",
    "ALTER TABLE d.sN DROP COLUMN extra",
    "ALTER TABLE d.sN ADD PARTITION PARTITIONS 1",
    "ALTER TABLE d.sN COALESCE PARTITION 1",
    "ALTER TABLE d.sN AUTO_INCREMENT = 1",
    "OPTIMIZE TABLE d.sN",
    "ANALYZE TABLE d.sN",
    "TRUNCATE TABLE d.sN",
    "DROP TABLE d.sN",
    "RENAME TABLE d.s0 TO d.swap, d.s1 TO d.s0, d.swap TO d.s1",
    // Spatial indexes have tables of their own, which are not checked. A stock server that is killed under this load also
    // leaves them with extra entries.
    "CREATE TABLE spatial_data.sN (id INT PRIMARY KEY, place POINT NOT NULL SRID 0, SPATIAL KEY (place)) ROW_FORMAT = REDUNDANT",
    "CREATE TABLE spatial_data.sN (id INT PRIMARY KEY, place POINT NOT NULL SRID 0, SPATIAL KEY (place))",
    "INSERT INTO spatial_data.sN SELECT id, place FROM d.a LIMIT 700; DELETE FROM spatial_data.sN WHERE id % 3 > 0",
    "ALTER TABLE spatial_data.sN FORCE; DROP TABLE spatial_data.sN",
    "CREATE TEMPORARY TABLE d.temporary (id INT PRIMARY KEY) SELECT id FROM d.a LIMIT 10; DROP TEMPORARY TABLE d.temporary",
    "CREATE UNDO TABLESPACE more ADD DATAFILE 'more.ibu'",
    "ALTER UNDO TABLESPACE more SET INACTIVE",
    "ALTER UNDO TABLESPACE more SET ACTIVE",
    "DROP UNDO TABLESPACE more",
];

fn attempt(session: &mut Session, random: &mut Random, template: &str) -> Result<()> {
    let mut sql = template.to_owned();
    let digit = random.below(3);
    for name in ["iN", "uN", "cN", "sN"] {
        sql = sql.replace(name, &format!("{}{digit}", &name[..1]));
    }
    match session.query(&sql) {
        Err(error) if error.code().is_none() => Err(error.into()),
        _ => Ok(()),
    }
}

pub fn alter_ledger(session: &mut Session, random: &mut Random) -> Result<()> {
    // A stock server crashes when it rebuilds a table with an index on a virtual column beside writes. So only `a` gets
    // such columns, and only `b` is changed online.
    let (alteration, is_online) = (random.pick(ALTERATIONS), random.below(2) == 0);
    let sql = if is_online && !alteration.contains("((") && !alteration.contains("VIRTUAL") {
        format!("ALTER TABLE d.b {alteration}")
    } else if alteration.contains("COLUMN") && random.below(3) > 0 {
        format!("ALTER TABLE d.a {alteration}, ALGORITHM = INSTANT")
    } else {
        format!("ALTER TABLE d.a {alteration}, LOCK = SHARED")
    };
    attempt(session, random, &sql)
}

pub fn other(session: &mut Session, random: &mut Random) -> Result<()> {
    let sql = random.pick(OTHERS);
    attempt(session, random, sql)
}

/// Has the server check every table, which also compares the counts of rows in its indexes.
pub fn check_tables(session: &mut Session) -> Result<()> {
    for table in session.query("SHOW TABLES FROM d")?.rows.into_iter().flatten().flatten() {
        let outcome = session.query(&format!("CHECK TABLE d.`{table}`"))?;
        if outcome.get("Msg_text") != Some("OK") {
            let definition = session.query(&format!("SHOW CREATE TABLE d.`{table}`"))?;
            bail!("{:?} in {}", outcome.rows, definition.get("Create Table").unwrap_or_default());
        }
    }
    Ok(())
}
